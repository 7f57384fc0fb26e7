package node

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
)

// maxCopies allows for a retry that races with the owner when the origin recovers.
const maxCopies = 2

// An originProxy connects one node to the origin and can be made to drop connections.
type originProxy struct {
	url  string
	down atomic.Bool
}

func newOriginProxy(t *testing.T) *originProxy {
	t.Helper()
	w := new(originProxy)
	transport := new(http.Transport)
	forward := &httputil.ReverseProxy{Rewrite: func(*httputil.ProxyRequest) {}, Transport: transport}
	server := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if w.down.Load() {
			panic(http.ErrAbortHandler)
		}
		forward.ServeHTTP(rw, r)
	}))
	t.Cleanup(func() {
		server.Close()
		transport.CloseIdleConnections()
	})
	w.url = server.URL
	return w
}

func withProxies(t *testing.T, count int) (proxies []*originProxy, change func(int, *config.Config)) {
	for range count {
		proxies = append(proxies, newOriginProxy(t))
	}
	return proxies, func(i int, cfg *config.Config) { cfg.Proxy = proxies[i].url }
}

func everyNodeReads(t *testing.T, dirs []string, files map[string][]byte) {
	t.Helper()
	var group errgroup.Group
	for _, dir := range dirs {
		group.Go(func() error { return readAll(dir, files) })
	}
	if err := group.Wait(); err != nil {
		t.Error(err)
	}
}

func TestOriginUnreachableFromOneNode(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	for _, count := range []int{2, 3} {
		files := testFiles()
		o := newOrigin(t, files)
		proxies, change := withProxies(t, count)
		nodes := startCluster(t, o.URL(), count, change)
		proxies[0].down.Store(true)
		var dirs []string
		for i := range nodes {
			dirs = append(dirs, nodes[count-1-i].mountOn(t, "s3://data/"))
		}
		everyNodeReads(t, dirs, files)
		if got, want := o.Counter.Bytes.Load(), sizeOf(files); got > want*maxCopies {
			t.Errorf("%d nodes: the origin sent %d bytes, want %d", count, got, want)
		}
		if got := nodes[0].origins.Stats().Bytes.Load(); got != 0 {
			t.Errorf("%d nodes: %d bytes passed the failed proxy", count, got)
		}
		outages := strings.Count(nodes[0].log.String(), `msg="origin unreachable from this node"`)
		if outages > 1 {
			t.Errorf("%d nodes: the outage was logged %d times", count, outages)
		}
		proxies[0].down.Store(false)
		until(t, "the origin is reachable", func() bool {
			return !nodes[0].origins.Health().Degraded(objstore.Bucket{Origin: o.URL(), Name: "data"})
		})
		if got := strings.Count(nodes[0].log.String(), `msg="origin reachable again" origin=`); got != outages {
			t.Errorf("%d nodes: %d recoveries and %d outages logged", count, got, outages)
		}
	}
}

func TestOriginUnreachableFromTenantsOwner(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	proxies, change := withProxies(t, 3)
	w := newTenants(t, files, 3, change)
	w.user("alice", nil)
	proxies[1].down.Store(true)
	dir := w.mount(t, 0, "alice", "s3://data/")
	if err := readAll(dir, files); err != nil {
		t.Error(err)
	}
	var got int64
	for _, a := range w.Requests() {
		if a.User != "alice" && (a.User != "" || a.Name != ".shardwell-probe") { // probes are anonymous
			t.Errorf("unexpected request %+v", a)
		}
	}
	for _, n := range w.nodes {
		got += n.origins.Stats().Bytes.Load()
	}
	if want := sizeOf(files); got > want*maxCopies {
		t.Errorf("the origin sent %d bytes, want %d", got, want)
	}
}

func TestOriginRecoveryCausesNoStampede(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	o := newOrigin(t, files)
	proxies, change := withProxies(t, 3)
	nodes := startCluster(t, o.URL(), 3, change)
	var dirs []string
	for _, n := range nodes {
		dir := n.mountOn(t, "s3://data/")
		if _, err := namesIn(dir); err != nil {
			t.Fatal(err)
		}
		dirs = append(dirs, dir)
	}
	for _, w := range proxies {
		w.down.Store(true)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		everyNodeReads(t, dirs, files)
	}()
	for _, n := range nodes {
		until(t, "the node detects the outage", func() bool { return n.origins.Health().Unreachable(objstore.Bucket{Origin: o.URL(), Name: "data"}) })
	}
	for _, w := range proxies {
		w.down.Store(false)
	}
	<-done
	if got, want := o.Counter.Bytes.Load(), sizeOf(files); got > want*maxCopies {
		t.Errorf("the origin sent %d bytes, want %d", got, want)
	}
}
