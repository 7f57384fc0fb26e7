package node

import (
	"bytes"
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// leakTimeout allows for memberlist's goroutines, which outlive Shutdown by several seconds.
const leakTimeout = 30 * time.Second

func TestMain(m *testing.M) {
	// Hide this machine's AWS credentials.
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "AWS_") {
			os.Unsetenv(name)
		}
	}
	os.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	os.Setenv("AWS_SHARED_CREDENTIALS_FILE", os.DevNull)
	os.Setenv("AWS_CONFIG_FILE", os.DevNull)
	code := m.Run()
	for end := time.Now().Add(leakTimeout); code == 0; {
		err := goleak.Find() // retries briefly
		if err == nil {
			break
		}
		if time.Now().After(end) {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// needMounts skips the test if it cannot mount.
func needMounts(t *testing.T) {
	t.Helper()
	machinetest.Need(t, machinetest.FUSE)
}

// newOrigin starts an S3 server with files in the bucket "data".
func newOrigin(t *testing.T, files map[string][]byte) *s3test.Server {
	t.Helper()
	var s *s3test.Server
	serve := func(w http.ResponseWriter, r *http.Request) { serveCountingOnce(s, w, r) }
	wrap := func(http.Handler) http.Handler { return delayHedges(http.HandlerFunc(serve)) }
	s, err := s3test.New(s3test.Config{Dir: t.TempDir(), Buckets: []string{"data"}, Wrap: wrap})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("origin: %v", err)
		}
	})
	for key, data := range files { // old ones, because a mount checks its metadata again when it meets a new file
		err := s.PutReader("data", key, bytes.NewReader(data), int64(len(data)), fmt.Sprintf("%x", md5.Sum(data)))
		if err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func put(t *testing.T, s *s3test.Server, key string, data []byte) {
	t.Helper()
	if _, err := s.PutBytes("data", key, data); err != nil {
		t.Fatal(err)
	}
}

// proxyTo returns a reverse proxy for s.
func proxyTo(t *testing.T, s *s3test.Server) *httputil.ReverseProxy {
	t.Helper()
	u, err := url.Parse(s.URL())
	if err != nil {
		t.Fatal(err)
	}
	p := httputil.NewSingleHostReverseProxy(u)
	p.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	return p
}

// randomBytes returns n pseudo-random bytes determined by seed.
func randomBytes(n int, seed uint64) []byte {
	r := rand.New(rand.NewPCG(seed, seed))
	b := make([]byte, n)
	for i := 0; i+8 <= n; i += 8 {
		v := r.Uint64()
		for j := range 8 {
			b[i+j] = byte(v >> (8 * j))
		}
	}
	return b
}

// testConfig returns a configuration with free loopback ports, small chunks and no credentials.
func testConfig(t *testing.T, endpoint string) config.Config {
	t.Helper()
	cfg := config.Default()
	cfg.CacheDirs = []config.CacheDir{{Path: filepath.Join(t.TempDir(), "cache")}}
	cfg.Bind, cfg.PeerBind, cfg.MetricsBind = "127.0.0.1:0", "127.0.0.1:0", "off"
	cfg.ChunkSize, cfg.BlockSize, cfg.StripeThreshold = 1<<20, 128<<10, 2<<20
	cfg.Memory = 128 << 20
	cfg.MinFree = config.Floor{Bytes: 1 << 20}
	cfg.BackgroundFill = config.FillOff // would disturb request counts
	cfg.Endpoint, cfg.Region, cfg.Anonymous = endpoint, "us-east-1", true
	cfg.Consistency = config.Consistency{Mode: config.ConsistencyTTL, TTL: time.Hour}
	return cfg
}

// lines is a log buffer that is safe for concurrent use.
type lines struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

// running is a started node.
type running struct {
	*Node
	cfg  config.Config
	log  *lines
	stop func() error // stops the node and returns Run's error; idempotent
}

// start runs a node until the test ends, and then checks for leaked mounts and state. It first calls prepare.
func start(t *testing.T, cfg config.Config, prepare ...func(*Node)) *running {
	t.Helper()
	log := new(lines)
	n, err := New(cfg, slog.New(slog.NewTextHandler(log, nil)), nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, change := range prepare {
		change(n)
	}
	r := &running{Node: n, cfg: cfg, log: log}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	r.stop = sync.OnceValue(func() error {
		cancel()
		return <-done
	})
	t.Cleanup(func() {
		mounts := n.mounts.All()
		if err := r.stop(); err != nil {
			t.Errorf("node %s: %v", cfg.Name, err)
		}
		for _, m := range mounts {
			if _, ok, _ := fuse.FindMount(m.Dir); ok {
				t.Errorf("node %s: the mount on %s leaked", cfg.Name, m.Dir)
				_ = unix.Unmount(m.Dir, unix.MNT_DETACH)
			}
		}
		n.Close() // must be idempotent
		if t.Failed() {
			t.Logf("log of %s:\n%s", cfg.Name, log)
		}
		for _, d := range cfg.CacheDirs {
			if _, err := os.Stat(filepath.Join(d.Path, "sessions")); !os.IsNotExist(err) {
				t.Errorf("node %s: mount state leaked: %v", cfg.Name, err)
			}
		}
	})
	return r
}

// startCluster starts count nodes and waits for them to join. change, if not nil, edits each
// configuration.
func startCluster(t *testing.T, endpoint string, count int, change func(i int, cfg *config.Config)) []*running {
	t.Helper()
	var all []*running
	for i := range count {
		cfg := testConfig(t, endpoint)
		cfg.Name = fmt.Sprintf("n%d", i)
		if i > 0 {
			cfg.Join = []string{all[0].cluster.Group.Addr().String()}
		}
		if change != nil {
			change(i, &cfg)
		}
		all = append(all, start(t, cfg))
	}
	awaitMembers(t, all...)
	return all
}

// awaitMembers waits until every node's ring contains exactly the given nodes.
func awaitMembers(t *testing.T, all ...*running) {
	t.Helper()
	for _, n := range all {
		until(t, "nodes agree", func() bool {
			table := n.cluster.Ring.History().Current()
			for _, o := range all {
				if m := table.Member(o.id); m == nil || m.State != 0 {
					return false
				}
			}
			return table.Len() == len(all) && len(n.cluster.Directory.All()) == len(all)
		})
	}
}

// until polls until ok returns true.
func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	untilWithin(t, 30*time.Second, what, ok)
}

// untilWithin is like until, with the given timeout.
func untilWithin(t *testing.T, timeout time.Duration, what string, ok func() bool) {
	t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(timeout); !ok(); <-tick.C {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// mountOn mounts uri on a new directory and returns the directory.
func (r *running) mountOn(t *testing.T, uri string) string {
	t.Helper()
	dir := mountpoint(t)
	if _, err := r.Mount(t.Context(), mount.Request{URI: uri, Dir: dir}); err != nil {
		t.Fatalf("mount %s: %v", uri, err)
	}
	return dir
}

// mountpoint returns an empty directory.
func mountpoint(t *testing.T) string {
	t.Helper()
	return t.TempDir()
}

// readAll checks the contents of files under dir.
func readAll(dir string, files map[string][]byte) error {
	for key, want := range files {
		f, err := openFile(filepath.Join(dir, key))
		if err != nil {
			return err
		}
		got, err := f.readAll()
		f.close()
		if err != nil {
			return err
		}
		if !bytes.Equal(got, want) {
			return fmt.Errorf("%s: %d bytes differ from the %d of the source", key, len(got), len(want))
		}
	}
	return nil
}

// mounted is a raw descriptor. Package os would register it with the runtime's poller, which can
// deadlock when the same process serves the mount.
type mounted struct{ fd int }

func openFile(path string) (mounted, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return mounted{-1}, fmt.Errorf("open %s: %w", path, err)
	}
	return mounted{fd}, nil
}

func (f mounted) readAll() ([]byte, error) {
	var all []byte
	p := make([]byte, 1<<20)
	for {
		n, err := unix.Read(f.fd, p)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return all, fmt.Errorf("read: %w", err)
		case n == 0:
			return all, nil
		default:
			all = append(all, p[:n]...)
		}
	}
}

func (f mounted) close() { _ = unix.Close(f.fd) }

func sizeOf(files map[string][]byte) (sum int64) {
	for _, data := range files {
		sum += int64(len(data))
	}
	return sum
}

// testFiles returns several small objects and one striped object.
func testFiles() map[string][]byte {
	files := map[string][]byte{"ckpt/model.bin": randomBytes(6<<20+4321, 99)}
	for i := range 8 {
		files[fmt.Sprintf("train/%06d.tar", i)] = randomBytes(700<<10+i, uint64(i))
	}
	return files
}

// freeAddr returns an unused loopback address.
func freeAddr(t *testing.T) string {
	t.Helper()
	addr, err := machinetest.FreeAddr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// wantErrorLine checks that err is one line, contains each of want, and does not repeat itself.
func wantErrorLine(t *testing.T, err error, want ...string) {
	t.Helper()
	if err == nil {
		t.Errorf("no error, want one with %q", want)
		return
	}
	text := err.Error()
	if strings.ContainsAny(text, "\n\r") {
		t.Errorf("several lines: %q", text)
	}
	for _, w := range want {
		if !strings.Contains(text, w) {
			t.Errorf("error %q, want one with %q", text, w)
		}
	}
	parts := strings.Split(text, ": ")
	for i, p := range parts {
		if slices.Contains(parts[:i], p) {
			t.Errorf("error %q repeats %q", text, p)
		}
	}
}
