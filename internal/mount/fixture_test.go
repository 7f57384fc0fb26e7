package mount

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore/hf"
	"github.com/shardwell/shardwell/objstore/origin"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var discard = slog.New(slog.DiscardHandler)

type options = map[string]string

// testConfig returns a configuration with a directory origin whose files contain their own keys.
func testConfig(t *testing.T) config.Config {
	cfg, root := config.Default(), t.TempDir()
	cfg.OriginDirs, cfg.ControlSocket, cfg.Anonymous = []string{root}, filepath.Join(root, "c"), true
	for _, key := range []string{"train/a", "train/b", "test/a"} {
		must(t, os.MkdirAll(filepath.Join(root, filepath.Dir(key)), 0o755))
		must(t, os.WriteFile(filepath.Join(root, key), []byte(key), 0o644))
	}
	return cfg
}

// A fixture is a running Manager and its Backend, a memory-only cache.
type fixture struct {
	*Manager
	t           *testing.T
	cache       *cache.Cache
	meta        *meta.Cache
	buffers     *kernel.Buffers
	claims      atomic.Int64
	tunings     sync.Map // config.Tuning by volume
	beforeCheck func() error
	drained     chan struct{}
	stop        func()
}

func start(t *testing.T, cfg config.Config, keeper *Keeper) *fixture {
	t.Helper()
	if machinetest.FUSE.Try() != nil {
		keeper.Close()
	}
	machinetest.Need(t, machinetest.FUSE)
	f := &fixture{t: t, buffers: kernel.NewBuffers(32 << 20), drained: make(chan struct{})}
	pool, err := origin.New(origin.Config{Dirs: cfg.OriginDirs, Hub: hf.Config{Endpoint: os.Getenv("HF_ENDPOINT")}, Timeout: time.Minute})
	must(t, err)
	arena, err := mem.New(int(cfg.BlockSize), 64<<20)
	must(t, err)
	f.cache, err = cache.New(cache.Config{
		Geometry: cfg.Geometry(), Arena: arena,
		Origin: &cache.OriginFetcher{Geometry: cfg.Geometry(), Origins: pool, Arena: arena},
	})
	must(t, err)
	f.meta, err = meta.New(meta.Config{Origins: pool})
	must(t, err)
	disks, err := disk.OpenSet(nil, discard)
	must(t, err)
	joined := make(chan struct{})
	close(joined)
	f.Manager = NewManager(Config{
		Node: cfg, Auth: auth.New(cfg, pool, discard), Backend: f, Disks: disks, Keeper: keeper,
		Joined: joined, Settled: joined, Drained: f.drained,
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { f.Resume(ctx) })
	wg.Go(func() { f.WatchKeeper(ctx, cancel) })
	f.stop = sync.OnceFunc(func() {
		cancel()
		wg.Wait()
		f.Stop()
		f.Close()
		keeper.Close()
		f.cache.Close()
		f.meta.Close()
		pool.Close()
		disks.Close()
		must(t, errors.Join(arena.Close(), f.buffers.Close()))
	})
	t.Cleanup(f.stop)
	<-f.ready
	return f
}

func (f *fixture) Configure(m *Mount, c *fuse.Config) {
	c.Buffers = f.buffers
	c.Metadata, c.Data = m.Principal.Metadata(f.meta), objects.Data(f.cache, m.Principal, m.Options.Unshared)
}

func (f *fixture) Check(ctx context.Context, m *Mount) error {
	if f.beforeCheck != nil {
		return f.beforeCheck()
	}
	return m.Session.Check(ctx)
}

func (f *fixture) Claim(context.Context, *Mount) func() {
	f.claims.Add(1)
	return func() { f.claims.Add(-1) }
}

func (f *fixture) Tuning(volume string) config.Tuning {
	value, _ := f.tunings.Load(volume)
	t, _ := value.(config.Tuning)
	return t
}

func (f *fixture) uri(prefix string) string {
	return "file://" + f.cfg.Node.OriginDirs[0] + "/" + prefix
}

func (f *fixture) mount(prefix, dir string, o options) Reply {
	f.t.Helper()
	reply, err := f.Mount(f.t.Context(), Request{URI: f.uri(prefix), Dir: dir, Options: o})
	must(f.t, err)
	return reply
}

// mountNew mounts prefix on a new directory and returns the directory.
func (f *fixture) mountNew(prefix string) string {
	f.t.Helper()
	dir := mountpoint(f.t)
	f.mount(prefix, dir, nil)
	return dir
}

// mountpoint returns a new directory that is unmounted when the test ends.
func mountpoint(t *testing.T) string {
	dir := t.TempDir()
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

func isMounted(dir string) bool {
	_, ok, _ := fuse.FindMount(dir)
	return ok
}

// A file is a raw descriptor. Package os would register it with the runtime's poller, which can
// deadlock when the same process serves the mount.
type file struct {
	t     *testing.T
	fd    int
	close func()
}

func open(t *testing.T, path string) file {
	t.Helper()
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	must(t, err)
	f := file{t, fd, sync.OnceFunc(func() { _ = unix.Close(fd) })}
	t.Cleanup(f.close)
	return f
}

func (f file) want(content string) {
	f.t.Helper()
	buf := make([]byte, 64)
	if n, err := unix.Pread(f.fd, buf, 0); err != nil || string(buf[:n]) != content {
		f.t.Errorf("read = %q, %v; want %q", buf[:max(n, 0)], err, content)
	}
}

func wantFile(t *testing.T, path, content string) {
	t.Helper()
	f := open(t, path)
	defer f.close()
	f.want(content)
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) || strings.Contains(err.Error(), "\n") {
		t.Errorf("error = %v, want one line containing %q", err, text)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	tick := time.Tick(5 * time.Millisecond)
	for deadline := time.Now().Add(30 * time.Second); !cond(); <-tick {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

func (f *fixture) Prepare(context.Context, *Mount) error { return nil }
