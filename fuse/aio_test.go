package fuse

import (
	"fmt"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/aiotest"
)

const (
	asyncReads     = 8
	asyncReadBytes = 64 << 10
)

// readAsync submits asyncReads reads at once, as libaio does, and checks their results.
func readAsync(path string) error {
	offsets := make([]int64, asyncReads)
	for i := range offsets {
		offsets[i] = int64(i * asyncReadBytes)
	}
	p, err := aiotest.Read(path, offsets, asyncReadBytes)
	if err != nil {
		return err
	}
	for off := range p {
		if p[off] != byteAt(int64(off)) {
			return fmt.Errorf("wrong byte at %d", off)
		}
	}
	return nil
}

// The reads that a program submits through libaio wait for the origin together. If the program is killed, it exits
// without their data.
func TestAsynchronousReadsOverlap(t *testing.T) {
	for name, killed := range map[string]bool{"answer": false, "SIGKILL": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, m := stuckMount(t)
			p := call(t, "aio", m.path("stuck"))
			until(t, "all reads wait", func() bool { return o.waiting.Load() == asyncReads })
			if killed {
				p.signal(t, unix.SIGKILL)
				p.wantResult(t, "", time.Minute)
			} else {
				close(o.stuck)
				p.wantResult(t, "<nil>", time.Minute)
			}
			until(t, "nothing waits", func() bool { return o.waiting.Load() == 0 && o.openFiles.Load() == 0 })
		})
	}
}
