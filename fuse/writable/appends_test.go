package writable

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// appendAtOnce makes several mounts append the same line to a new log. It returns the number of requests. If
// isResent is set, each write arrives a second time, as after a restart.
func appendAtOnce(t *testing.T, mounts int, isResent bool) int64 {
	r := &race{mem: objstoretest.NewMem()}
	r.area.Dir = t.TempDir()
	r.area.Fsync = func(*os.File) error { return nil }
	synctest.Test(t, func(t *testing.T) {
		const flags = syscall.O_WRONLY | syscall.O_APPEND
		start := time.Now()
		var closes sync.WaitGroup
		for range mounts {
			f := r.mount(t)
			h := gofuse.InHeader{NodeId: gofuse.FUSE_ROOT_ID, Pid: uint32(os.Getpid())}
			var out gofuse.CreateOut
			f.Create(nil, &gofuse.CreateIn{InHeader: h, Flags: flags}, "log", &out)
			h.NodeId = out.NodeId
			write := gofuse.WriteIn{InHeader: h, Fh: out.Fh, Flags: flags}
			f.Write(nil, &write, []byte("line\n"))
			if isResent {
				write.Unique |= 1 << 63 // see kernel.IsResent
				f.Write(nil, &write, []byte("line\n"))
			}
			closes.Go(func() {
				f.Flush(nil, &gofuse.FlushIn{InHeader: h, Fh: out.Fh})
				f.Release(nil, &gofuse.ReleaseIn{InHeader: h, Fh: out.Fh})
			})
		}
		closes.Wait()
		t.Logf("%d mounts took %.2f s and %d requests", mounts, time.Since(start).Seconds(), r.requests.Load())
	})
	if got := r.versions[len(r.versions)-1]; got != strings.Repeat("line\n", mounts) {
		t.Errorf("%d mounts have left %q", mounts, got)
	}
	return r.requests.Load()
}

// Each mount repeats its store a few times, and its pauses double, so its requests grow with the logarithm of their number.
func TestAppendsOfManyMountsAreJoined(t *testing.T) {
	const maxRequestsPerMount = 40
	for _, mounts := range []int{2, 16, 64} {
		t.Run(fmt.Sprint(mounts), func(t *testing.T) {
			if requests := appendAtOnce(t, mounts, false); requests > int64(mounts)*maxRequestsPerMount {
				t.Errorf("%d requests", requests)
			}
		})
	}
}

func TestResentAppendsAreJoined(t *testing.T) {
	appendAtOnce(t, 4, true)
}
