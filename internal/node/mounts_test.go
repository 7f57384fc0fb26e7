package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
)

func mustMount(t *testing.T, n *running, uri, dir string, options map[string]string) mount.Reply {
	t.Helper()
	reply, err := n.Mount(t.Context(), mount.Request{URI: uri, Dir: dir, Options: options})
	if err != nil {
		t.Fatalf("mount %s on %s: %v", uri, dir, err)
	}
	return reply
}

// refuseWith starts a server that responds to every request with an S3 error.
func refuseWith(t *testing.T, status int, code string) string {
	t.Helper()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/xml")
		w.WriteHeader(status)
		fmt.Fprintf(w, "<Error><Code>%s</Code><Message>said the\nserver</Message></Error>", code)
	}))
	t.Cleanup(s.Close)
	return s.URL
}

// unresponsive starts a server that accepts connections and never responds.
func unresponsive(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return "http://" + l.Addr().String()
}

// A failed mount returns a one-line error and leaks nothing.
func TestMountOriginErrors(t *testing.T) {
	shorttest.Skip(t)
	needMounts(t)
	t.Parallel()
	o := newOrigin(t, map[string][]byte{"train/a.tar": []byte("hello")})
	cfg := testConfig(t, o.URL())
	cfg.OriginTimeout = config.Duration(8 * time.Second) // a throttling origin is waited for
	n := start(t, cfg)
	dir := mountpoint(t)
	webServer := httptest.NewServer(http.NotFoundHandler())
	defer webServer.Close()
	from := func(endpoint string) map[string]string { return map[string]string{"endpoint": endpoint} }
	for _, c := range []struct {
		name, uri, dir string
		options        map[string]string
		class          error // nil if unspecified
		want           []string
	}{
		{"a file's name", "s3://data/train/a.tar", dir, nil, objstore.ErrInvalid, []string{"s3://data/train/a.tar names an object, not a directory"}},
		{"nothing there", "s3://data/test/", dir, nil, objstore.ErrNotExist, []string{`s3://data/test/: nothing in the bucket begins with "test/"`}},
		{"no bucket", "s3://other/", dir, nil, objstore.ErrNoBucket, []string{"s3://other/"}},
		{"other options of the node's endpoint", "s3://data/", dir, map[string]string{"proxy": "none"}, nil, []string{"already in use with different options"}},
		{"not an origin", "file:///etc", dir, nil, nil, []string{"file:///etc", "--origin-dir /etc"}},
		{"connection refused", "s3://data/", dir, from("http://" + freeAddr(t)), control.ErrUnreachable, []string{"connection refused"}},
		{"unknown host", "s3://data/", dir, from("http://nowhere.invalid"), control.ErrUnreachable, []string{"nowhere.invalid"}},
		{"unresponsive", "s3://data/", dir, from(unresponsive(t)), control.ErrUnreachable, []string{"no response from"}},
		{"not S3", "s3://data/", dir, from(webServer.URL), control.ErrUnreachable, []string{"not an S3 response"}},
		{"denied", "s3://data/", dir, from(refuseWith(t, 403, "AccessDenied")), objstore.ErrPermission, []string{"AccessDenied: said the server"}},
		{"skewed", "s3://data/", dir, from(refuseWith(t, 403, "RequestTimeTooSkewed")), objstore.ErrClockSkew, []string{"clock differs"}},
		{"busy origin", "s3://data/", dir, from(refuseWith(t, 503, "SlowDown")), objstore.ErrThrottled, []string{"SlowDown"}},
		{"no credentials", "s3://data/", dir, map[string]string{"endpoint": o.URL() + "/", "anonymous": "false"}, nil, []string{"no usable credentials"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := n.Mount(t.Context(), mount.Request{URI: c.uri, Dir: c.dir, Options: c.options})
			wantErrorLine(t, err, c.want...)
			if got := control.Classify(err); !errors.Is(got, c.class) && c.class != nil {
				t.Errorf("%v: class %v, want %v", err, got, c.class)
			}
			if got := n.Mounts(); got != 0 {
				t.Errorf("node has %d mounts, want 0", got)
			}
			if left, _ := os.ReadDir(filepath.Join(n.cfg.CacheDirs[0].Path, "sessions")); len(left) > 0 {
				t.Errorf("state leaked: %v", left)
			}
			if m, ok, _ := fuse.FindMount(dir); ok {
				t.Errorf("a mount leaked: %+v", m)
			}
		})
	}
	mustMount(t, n, "s3://data/", dir, nil) // the node still works
}

// A failed mount does not constrain the endpoint options of later mounts.
func TestFailedMountReleasesEndpointOptions(t *testing.T) {
	needMounts(t)
	t.Parallel()
	o := newOrigin(t, map[string][]byte{"k": []byte("hello")})
	n := start(t, testConfig(t, "http://"+freeAddr(t)))
	dir := mountpoint(t)
	_, err := n.Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: dir, Options: map[string]string{"endpoint": o.URL(), "anonymous": "false"}})
	wantErrorLine(t, err, "no usable credentials")
	if !errors.Is(err, objstore.ErrCredentials) {
		t.Errorf("class of %v", err)
	}
	anonymous := map[string]string{"endpoint": o.URL()}
	mustMount(t, n, "s3://data/", dir, anonymous)
	if err := readAll(dir, map[string][]byte{"k": []byte("hello")}); err != nil {
		t.Error(err)
	}
	// An active mount does.
	other := map[string]string{"endpoint": o.URL(), "addressing": "path"}
	_, err = n.Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: mountpoint(t), Options: other})
	wantErrorLine(t, err, "already in use with different options")
	if err := n.Umount(t.Context(), dir); err != nil {
		t.Fatal(err)
	}
	mustMount(t, n, "s3://data/", dir, other)
}

// Shutdown fails the reads that are blocked on the origin.
func TestStopWhileReadersWait(t *testing.T) {
	needMounts(t)
	o := newOrigin(t, map[string][]byte{"k": randomBytes(1<<20, 1)})
	asked := make(chan struct{}, 100)
	proxy := proxyTo(t, o)
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet && strings.HasSuffix(r.URL.Path, "/k") {
			asked <- struct{}{}
			<-r.Context().Done()
			return
		}
		proxy.ServeHTTP(w, r)
	}))
	defer front.Close()
	n := start(t, testConfig(t, front.URL))
	dir := n.mountOn(t, "s3://data/")
	read := make(chan error, 1)
	go func() {
		read <- readAll(dir, map[string][]byte{"k": nil})
	}()
	<-asked
	if err := n.stop(); err != nil {
		t.Error(err)
	}
	if err := <-read; err == nil {
		t.Error("read succeeded after shutdown")
	}
	if _, ok, _ := fuse.FindMount(dir); ok {
		t.Error("the mount leaked")
	}
	if _, err := n.Mount(t.Context(), mount.Request{URI: "s3://data/", Dir: dir}); !errors.Is(err, ErrStopping) {
		t.Errorf("mount on a stopped node: %v", err)
	}
	if _, err := n.Status(t.Context()); !errors.Is(err, ErrStopping) {
		t.Errorf("status of a stopped node: %v", err)
	}
}

func TestMountsConcurrentWithShutdown(t *testing.T) {
	needMounts(t)
	o := newOrigin(t, map[string][]byte{"k": []byte("hello")})
	n := start(t, testConfig(t, o.URL()))
	dir := mountpoint(t)
	mustMount(t, n, "s3://data/", dir, nil)
	done := make(chan struct{})
	const callers = 8
	for i := range callers {
		go func() {
			defer func() { done <- struct{}{} }()
			for {
				var err error
				if i%2 == 0 {
					_, err = n.Mount(context.Background(), mount.Request{URI: "s3://data/", Dir: dir})
				} else {
					err = n.Umount(context.Background(), dir)
				}
				if errors.Is(err, ErrStopping) {
					return
				}
			}
		}()
	}
	until(t, "some mounts were made", func() bool { return o.Counter.Lists.Load() > 0 })
	if err := n.stop(); err != nil {
		t.Error(err)
	}
	for range callers {
		<-done
	}
	if m, ok, _ := fuse.FindMount(dir); ok {
		t.Errorf("a mount leaked: %+v", m)
	}
}

func TestDirectoryOrigin(t *testing.T) {
	needMounts(t)
	root := t.TempDir()
	if err := os.MkdirAll(filepath.Join(root, "train"), 0o755); err != nil {
		t.Fatal(err)
	}
	data := randomBytes(1<<20, 5)
	if err := os.WriteFile(filepath.Join(root, "train", "a"), data, 0o644); err != nil {
		t.Fatal(err)
	}
	cfg := testConfig(t, "http://127.0.0.1:1")
	cfg.OriginDirs = []string{root}
	n := start(t, cfg)
	dir := mountpoint(t)
	mustMount(t, n, "file://"+root+"/train", dir, nil)
	if err := readAll(dir, map[string][]byte{"a": data}); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "b"), nil, 0o600); !errors.Is(err, syscall.EROFS) {
		t.Errorf("writing: %v", err)
	}
}
