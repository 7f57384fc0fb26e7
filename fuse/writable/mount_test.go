package writable_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/pattern"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
)

// A mount is a writable mount that this process serves, with a directory as its origin and no cache. Only child
// processes open its files, because a fork would wait for the close of inherited descriptors.
type mount struct {
	*testing.T
	session *fuse.Session
	origin  string // with a trailing slash
	unmount func()

	store  *dir.Store
	area   staging.Area
	stores atomic.Int64
	edits  atomic.Int64                                // stores that keep the KMS key
	logs   sync.Map                                    // the IsLog of the latest store, by key
	fault  atomic.Pointer[func(context.Context) error] // precedes each store
	keys   atomic.Pointer[keyedOrigin]                 // replaces the writer of copies
}

func newMount(t *testing.T) *mount { return mountOrigin(t, t.TempDir()+"/", "model") }

func mountOrigin(t *testing.T, origin string, atomicFiles pattern.List) *mount {
	machinetest.Need(t, machinetest.FUSE)
	m := &mount{T: t, origin: origin, area: staging.Area{Dir: t.TempDir()}}
	var err error
	m.store, err = dir.New(m.origin)
	m.ok(err)
	buffers := kernel.NewBuffers(8 << 20)
	m.session, err = fuse.New(fuse.Config{
		Bucket: objstore.Bucket{Origin: dir.Origin(m.origin)}, StateDir: t.TempDir(), Buffers: buffers,
		Writable: true, Metadata: m, Data: m, Writes: m, Cluster: m,
		LazyAppends: "events *.lazy", AtomicFiles: atomicFiles,
		Retrying: func(string, time.Time) error { return nil },
		Logger:   writable.InvariantLogger(t),
	})
	m.ok(err)
	m.ok(m.session.Mount(t.TempDir()))
	done := make(chan error, 1)
	go func() { done <- m.session.Run(t.Context()) }()
	m.unmount = sync.OnceFunc(func() {
		_ = m.session.Unmount(true) // the end of the test also unmounts
		m.ok(<-done)
		m.ok(m.session.Close())
		m.ok(m.store.Close())
		buffers.Close()
	})
	t.Cleanup(m.unmount)
	<-m.session.Ready()
	return m
}

func (m *mount) ok(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *mount) setFault(fault func(context.Context) error) { m.fault.Store(&fault) }

// python returns a command that runs a program in the mount, and is killed after two minutes.
func (m *mount) python(program string, args ...string) *exec.Cmd {
	machinetest.Need(m.T, machinetest.Program("python3"))
	ctx, cancel := context.WithTimeout(m.Context(), 2*time.Minute)
	m.Cleanup(cancel)
	program = fmt.Sprintf("import os, sys, threading; os.chdir(%q)\n%s", m.session.Dir(), program)
	cmd := exec.CommandContext(ctx, "python3", append([]string{"-S", "-c", program}, args...)...)
	cmd.Stderr = os.Stderr
	return cmd
}

func (m *mount) until(what string, done func() bool) {
	m.Helper()
	for start := time.Now(); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Since(start) > time.Minute {
			m.Fatal("timed out waiting until", what)
		}
	}
}

func (m *mount) progress(suffix string) (p writable.Progress) {
	buf := make([]byte, 16<<10)
	n, err := unix.Getxattr(m.session.Dir(), writable.ProgressXattr+suffix, buf)
	m.ok(err)
	m.ok(json.Unmarshal(buf[:n], &p))
	return p
}

// sync is like the command. It returns the reason for a failure, or "".
func (m *mount) sync() (failure string) {
	m.Helper()
	suffix := ""
	m.until("sync ends", func() bool {
		p := m.progress(suffix)
		suffix = ".0"
		failure = p.Fatal
		return p.Changes == 0 || failure != ""
	})
	return failure
}

// files returns the content of the files under root, by name, without the hidden directory.
func (m *mount) files(root string) map[string]string {
	all := make(map[string]string)
	m.ok(fs.WalkDir(os.DirFS(root), ".", func(name string, e fs.DirEntry, err error) error {
		if name == writable.UnsavedDir {
			return fs.SkipDir
		}
		if err != nil || e.IsDir() {
			return err
		}
		all[name], err = contentOf(root + "/" + name)
		if errors.Is(err, fs.ErrNotExist) && objstore.IsTransient(name) { // the lease has just been released
			return nil
		}
		return err
	}))
	return all
}

// contentOf returns the bytes of a file, or "-> TARGET" for a symbolic link on a disk or in a directory origin.
func contentOf(path string) (string, error) {
	if target, err := os.Readlink(path); err == nil {
		return "-> " + target, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	if target, err := dir.LinkTarget(f); target != "" || err != nil {
		return "-> " + target, err
	}
	data, err := io.ReadAll(f)
	return string(data), err
}

func (m *mount) wantStored(name, want string) {
	m.Helper()
	if got, err := os.ReadFile(m.origin + name); string(got) != want {
		m.Errorf("%s = %.40q, %v; want %.40q", name, got, err, want)
	}
}

// The remaining methods implement the interfaces of fuse.Config.

func (m *mount) writer() *dir.Writer                      { return m.store.Writer(new(objstore.WriteStats)) }
func (m *mount) Create() (*staging.File, error)           { return m.area.Create("") }
func (m *mount) Names() (objstore.Namespace, error)       { return m.writer(), nil }
func (m *mount) Leases() (objstore.Leases, error)         { return m.writer(), nil }
func (m *mount) DecidesRemovals() bool                    { return false }
func (m *mount) Stats() *staging.Stats                    { return &m.area.Stats }
func (m *mount) Moved(context.Context, objstore.Moved)    {}
func (m *mount) Removed(objstore.Info)                    {}
func (m *mount) Generation(context.Context) uint64        { return 0 }
func (m *mount) Advance(context.Context)                  {}
func (m *mount) Open(obj chunk.Object) (fuse.File, error) { return object{m.store, obj}, nil }

func (m *mount) DirGeneration(context.Context, string) uint64 { return 0 }
func (m *mount) AdvanceDir(context.Context, string)           {}

func (m *mount) Origin() (objstore.Writer, error) {
	if keyed := m.keys.Load(); keyed != nil {
		return *keyed, nil
	}
	return m.writer(), nil
}

func (m *mount) Store(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error) {
	m.stores.Add(1)
	m.logs.Store(key, f.IsLog)
	if f.Saved.KeepsKey {
		m.edits.Add(1)
	}
	content, err := f.Content()
	if fault := m.fault.Load(); fault != nil && err == nil {
		err = (*fault)(ctx)
	}
	if err != nil {
		return objstore.Info{}, err
	}
	return m.writer().Put(ctx, key, content.SectionReader, previous, f.Saved)
}

func (m *mount) Head(ctx context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	info, err := m.store.Head(ctx, key)
	return info, 0, err
}

func (m *mount) List(ctx context.Context, _ objstore.Query, r objstore.ListRequest) (objstore.Page, time.Duration, error) {
	page, err := m.store.List(ctx, r)
	return page, 0, err
}

type object struct {
	store *dir.Store
	chunk.Object
}

func (object) Prefetch(_, _ int64)       {}
func (object) CancelPrefetch(_, _ int64) {}
func (object) Backing() (*os.File, bool) { return nil, false }
func (object) CachedBytes() int64        { return 0 }
func (object) Close()                    {}

func (o object) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	body, err := o.store.Get(ctx, o.Key, o.ETag, off, int64(len(p)))
	if err != nil {
		return 0, err
	}
	defer body.Close()
	return io.ReadFull(body, p)
}
