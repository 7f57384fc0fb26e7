package writable

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/handover"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// A race is a bucket in virtual time, and the backend of its mounts. Each call takes as many round trips as on S3.
type race struct {
	objstore.Publisher // only for the methods that a race does not call
	Cluster
	mem      *objstoretest.Mem
	area     staging.Area
	requests atomic.Int64
	copyErr  error

	mu               sync.Mutex
	versions, copies []string // the contents that were written, in order
}

func (r *race) request(serve func()) {
	r.requests.Add(1)
	time.Sleep(8*time.Millisecond + rand.N(4*time.Millisecond))
	r.mu.Lock()
	serve()
	r.mu.Unlock()
	time.Sleep(10 * time.Millisecond)
}

func (r *race) Create() (*staging.File, error)     { return r.area.Create("") }
func (r *race) Names() (objstore.Namespace, error) { return r, nil }
func (r *race) Origin() (objstore.Writer, error)   { return r, nil }
func (r *race) Leases() (objstore.Leases, error)   { return r, nil }
func (r *race) DecidesRemovals() bool              { return false }
func (r *race) OpenedAt(context.Context, string) (time.Time, error) {
	r.request(func() {})
	return time.Time{}, nil
}

func (r *race) Stats() *staging.Stats                 { return &r.area.Stats }
func (r *race) Moved(context.Context, objstore.Moved) {}
func (r *race) Removed(objstore.Info)                 {}

func (r *race) Store(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error) {
	return r.Put(ctx, key, io.NewSectionReader(f, 0, f.Size()), previous, objstore.Saved{})
}

func (r *race) Put(ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved) (info objstore.Info, err error) {
	data, err := io.ReadAll(content)
	r.request(func() {
		current, _ := r.mem.Head(ctx, key)
		switch {
		case current.ETag != previous:
			err = objstore.ErrChanged
		case strings.HasPrefix(key, UnsavedDir):
			r.copies = append(r.copies, string(data))
			err = r.copyErr
		default:
			r.versions = append(r.versions, string(data))
		}
		if err == nil {
			info = r.mem.Put(key, data)
		}
	})
	r.request(func() {}) // the HEAD that confirms the outcome
	return info, err
}

func (r *race) Copy(context.Context, objstore.Info, string, string) (objstore.Info, error) {
	return objstore.Info{}, errors.ErrUnsupported
}

func (r *race) Delete(_ context.Context, key, _ string, _ objstore.Target) error {
	r.request(func() { r.mem.Delete(key) })
	return nil
}

func (r *race) EncryptedLike(ctx context.Context, version objstore.Info) (objstore.Publisher, error) {
	current, _, err := r.Head(ctx, objstore.Query{}, version.Key)
	if current.ETag != version.ETag {
		return nil, objstore.ErrChanged
	}
	return r, err
}

func (r *race) Head(ctx context.Context, _ objstore.Query, key string) (info objstore.Info, _ time.Duration, err error) {
	r.request(func() { info, err = r.mem.Head(ctx, key) })
	return info, 0, err
}

func (r *race) List(ctx context.Context, _ objstore.Query, req objstore.ListRequest) (page objstore.Page, _ time.Duration, err error) {
	r.request(func() { page, err = r.mem.List(ctx, req) })
	return page, 0, err
}

type raceReader struct {
	*race
	version objstore.Info
}

func (raceReader) Close() {}

func (r raceReader) Read(ctx context.Context, off int64, n int, _ func(int) ([]byte, error)) (_ []byte, err error) {
	var body io.Reader
	r.request(func() { body, err = r.mem.Get(ctx, r.version.Key, r.version.ETag, off, int64(n)) })
	if err != nil {
		return nil, err
	}
	return io.ReadAll(body)
}

func (r *race) mount(t *testing.T) *FS {
	state, err := handover.NewArea(nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { state.Close() })
	f, err := New(Config{
		Metadata: r, Backend: r, Cluster: r, State: state, OpenFiles: new(atomic.Int64), Logger: InvariantLogger(t),
		Open:     func(_ string, version objstore.Info) (Reader, error) { return raceReader{r, version}, nil },
		Retrying: func(string, time.Time) error { return nil },
		Fate:     func(*gofuse.InHeader) process.Fate { return process.Running },
		Context:  func(*gofuse.InHeader) context.Context { return t.Context() },
		Device:   func() string { return "" },
		WithCaller: func(ctx context.Context, _ *gofuse.InHeader) (context.Context, context.CancelFunc) {
			return context.WithCancel(ctx)
		},
		Status: func(err error, op, _ string) gofuse.Status {
			if err != nil {
				t.Errorf("%s: %v", op, err)
			}
			return gofuse.OK
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// run makes several mounts create one file at once, each with other content. It returns their notices.
func (r *race) run(t *testing.T, mounts, size int) (notices []string) {
	r.area.Dir = t.TempDir()
	r.area.Fsync = func(*os.File) error { return nil }
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		var closes sync.WaitGroup
		for i := range mounts {
			f := r.mount(t)
			h := gofuse.InHeader{NodeId: gofuse.FUSE_ROOT_ID, Pid: uint32(os.Getpid())}
			var out gofuse.CreateOut
			f.Create(nil, &gofuse.CreateIn{InHeader: h, Flags: syscall.O_WRONLY | syscall.O_TRUNC}, "f", &out)
			h.NodeId = out.NodeId
			f.Write(nil, &gofuse.WriteIn{InHeader: h, Fh: out.Fh}, fmt.Append(make([]byte, size), i))
			closes.Go(func() {
				f.Flush(nil, &gofuse.FlushIn{InHeader: h, Fh: out.Fh})
				f.Release(nil, &gofuse.ReleaseIn{InHeader: h, Fh: out.Fh})
				r.mu.Lock()
				defer r.mu.Unlock()
				notices = append(notices, f.Notices()...)
			})
		}
		closes.Wait()
		t.Logf("%d mounts took %.2f s and %d requests", mounts, time.Since(start).Seconds(), r.requests.Load())
	})
	if len(r.versions) != mounts || len(notices) != mounts-1 {
		t.Fatalf("%d mounts stored %d versions, with the notices %q", mounts, len(r.versions), notices)
	}
	return notices
}

func TestRaceCopiesEachReplacedVersionOnce(t *testing.T) {
	for _, mounts := range []int{2, maxDailyCopies + 1, 100} {
		t.Run(fmt.Sprint(mounts), func(t *testing.T) {
			r := &race{mem: objstoretest.NewMem()}
			for i := range maxUnsavedFiles {
				r.mem.Put(fmt.Sprint(UnsavedDir, "/1999-", i, ".conflict"), nil)
			}
			notices := strings.Join(r.run(t, mounts, 0), "\n")
			replaced := r.versions[:mounts-1]
			slices.Sort(replaced)
			slices.Sort(r.copies)
			if !slices.Equal(r.copies, replaced) {
				t.Errorf("copied %q, want %q", r.copies, replaced)
			}
			failed, _ := r.mem.List(t.Context(), objstore.ListRequest{Prefix: UnsavedDir + "/1999"})
			kept, _ := r.mem.List(t.Context(), objstore.ListRequest{Prefix: UnsavedDir + "/" + previousPrefix})
			if len(failed.Objects) != maxUnsavedFiles || len(kept.Objects) != min(mounts-1, maxDailyCopies) {
				t.Errorf("%d failed saves and %d copies remain", len(failed.Objects), len(kept.Objects))
			}
			for _, object := range kept.Objects {
				if !strings.Contains(notices, object.Key) {
					t.Errorf("no notice names %s", object.Key)
				}
			}
		})
	}
}

func TestRaceReportsMissingCopies(t *testing.T) {
	for name, c := range map[string]struct {
		size, mounts, missing int
		copyErr               error
	}{
		"small, refused": {0, 3, 2, objstore.ErrPermission},
		"large, failing": {maxHeldBytes, 3, 2, objstore.ErrUnavailable},
		"large":          {maxHeldBytes, 2, 0, nil},
		"large, outrun":  {maxHeldBytes, 3, 1, nil},
	} {
		t.Run(name, func(t *testing.T) {
			r := &race{mem: objstoretest.NewMem(), copyErr: c.copyErr}
			notices := strings.Join(r.run(t, c.mounts, c.size), "\n")
			if strings.Count(notices, "no copy") != c.missing || len(r.copies) != c.mounts-1 {
				t.Errorf("%d attempts to copy, with the notices:\n%s", len(r.copies), notices)
			}
		})
	}
}
