package node

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/observe/console"
	"github.com/shardwell/shardwell/internal/report"
)

// storeAllCopies makes the write queues larger than a test's files. Otherwise a node whose disk stalls omits its
// copies of the blocks that other nodes own.
func storeAllCopies(_ int, cfg *config.Config) {
	cfg.Memory = 512 << 20
	cfg.ChunkSize = 2 << 20
}

// Three nodes concurrently read small objects and a striped one.
func TestOriginIsReadOnce(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 3, func(i int, cfg *config.Config) {
		storeAllCopies(i, cfg)
		cfg.PrefetchShards = 0 // prefetching would add listings
	})
	var dirs []string
	for _, n := range nodes {
		dirs = append(dirs, n.mountOn(t, "s3://data/"))
	}
	var group errgroup.Group
	for _, dir := range dirs {
		group.Go(func() error { return readAll(dir, files) })
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	if got, want := o.Counter.Bytes.Load(), sizeOf(files); got != want {
		t.Errorf("the origin sent %d bytes, want %d, each once", got, want)
	}
	lists := o.Counter.Lists.Load()
	for range 2 {
		for _, dir := range dirs {
			if err := readAll(dir, files); err != nil {
				t.Error(err)
			}
		}
	}
	if got, want := o.Counter.Bytes.Load(), sizeOf(files); got != want || o.Counter.Lists.Load() != lists {
		t.Errorf("later epochs cost %d bytes and %d listings", got-want, o.Counter.Lists.Load()-lists)
	}
	checkDatasets(t, nodes, files)
}

// checkDatasets checks the status of nodes that have each read all files.
func checkDatasets(t *testing.T, nodes []*running, files map[string][]byte) {
	t.Helper()
	var large int64 // a reader may have another node's small files only in its page cache
	for _, data := range files {
		if len(data) > 1<<20 {
			large += int64(len(data))
		}
	}
	var share float64
	for _, n := range nodes {
		// Status reuses recent scans and omits members that respond late.
		var st *report.Status
		until(t, "status reports all bytes as cached", func() bool {
			var err error
			st, err = n.Status(t.Context())
			return err == nil && len(st.Datasets) == 1 && st.Datasets[0].CachedBytes >= sizeOf(files) && st.Datasets[0].LocalBytes >= large
		})
		if len(st.Mounts) != 1 || len(st.Disks) != 1 || len(st.Members) != len(nodes) {
			t.Fatalf("status: %+v", st)
		}
		d, total := st.Datasets[0], sizeOf(files)
		if d.Uri != "s3://data/" || d.Objects != int64(len(files)) || d.Bytes != total || d.CachedBytes != total || d.LocalBytes > total {
			t.Errorf("%s: dataset %+v, want %d objects and %d bytes, all cached", st.Node, d, len(files), total)
		}
		fetched := st.Bytes.FetchedFromOrigin + st.Bytes.FetchedFromPeers
		if b := st.Bytes; fetched < total || fetched > 2*total-large || b.PassthroughOpens == 0 {
			t.Errorf("%s: bytes %+v, want %d fetched, only small files twice, and opens by passthrough", st.Node, b, total)
		}
		if disk := st.Disks[0]; disk.State != "normal" || disk.UsedBytes < large {
			t.Errorf("%s: disk %+v, want %d bytes and more", st.Node, disk, large)
		}
		for _, m := range st.Members {
			if m.State != "alive" {
				t.Errorf("%s: member %+v is not alive", st.Node, m)
			}
			if m.Id == n.id {
				share += m.OwnedShare
			}
		}
	}
	page := httptest.NewRecorder()
	console.Handler(nodes[0].console, "").ServeHTTP(page, httptest.NewRequest("GET", "http://localhost/", nil))
	if !strings.Contains(page.Body.String(), "s3://data/") {
		t.Errorf("the console does not show the dataset: %s", page.Body)
	}
	if share < 0.99 || share > 1.01 {
		t.Errorf("the nodes own %.3f of the ring together", share)
	}
}

// Status attributes owned and copied bytes to the right dataset.
func TestStatusCountsPartsOfObjects(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := map[string][]byte{"a/small": randomBytes(2<<20, 1), "a/big": randomBytes(8<<20, 2), "b/other": randomBytes(2<<20, 3)}
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 2, storeAllCopies)
	dir := nodes[0].mountOn(t, "s3://data/a")
	if err := readAll(dir, map[string][]byte{"small": files["a/small"], "big": files["a/big"]}); err != nil {
		t.Fatal(err)
	}
	other := nodes[1].mountOn(t, "s3://data/b/")
	if err := readAll(other, map[string][]byte{"other": files["b/other"]}); err != nil {
		t.Fatal(err)
	}
	for i, want := range []struct{ bytes, objects int64 }{{10 << 20, 2}, {2 << 20, 1}} {
		until(t, "status counts the blocks, which are written in the background", func() bool {
			st, err := nodes[i].Status(t.Context())
			if err != nil || len(st.Datasets) != 1 {
				t.Fatalf("status: %+v, %v", st.Datasets, err)
			}
			d := st.Datasets[0]
			return d.CachedBytes == want.bytes && d.LocalBytes == want.bytes && d.Bytes == want.bytes && d.Objects == want.objects
		})
	}
	// The other node stores only the chunks that it owns.
	usage, _, err := nodes[1].usage.Usage(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range usage {
		if s.Dir.Prefix == "a/" && (s.LocalBytes != s.OwnedBytes || s.LocalBytes%(1<<20) != 0) {
			t.Errorf("the serving node caches %+v", s)
		}
	}
}

// SEMANTICS C2: Cached data survives a rolling restart of all nodes. Data that is pinned, or is mounted and was read
// within `--protect-for`, also survives a successful `shardwell drain`. The next epoch then reads no data from the
// origin.
func TestRollingRestartUnderReaders(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 3, storeAllCopies)
	// A reader downloads what only a stopped node has, so every node needs a copy. A read through a mount would not
	// ensure that, because it stores another node's small file only the second time.
	nodes[0].warmUp(t, &warm.Target{Sources: wholeBucket, EveryNode: true}, warm.PhaseCached)
	for i := range nodes {
		reader := nodes[(i+1)%3]
		dir := reader.mountOn(t, "s3://data/")
		ctx, cancel := context.WithCancel(t.Context())
		epochs := make(chan error, 1)
		go func() {
			for ctx.Err() == nil {
				if err := readAll(dir, files); err != nil {
					epochs <- err
					return
				}
			}
			epochs <- nil
		}()
		if err := nodes[i].stop(); err != nil {
			t.Error(err)
		}
		cfg := nodes[i].cfg
		cfg.Join = []string{reader.cluster.Group.Addr().String()}
		again := start(t, cfg)
		if again.id != nodes[i].id {
			t.Errorf("node %d restarted with ID %s, want %s", i, again.id, nodes[i].id)
		}
		nodes[i] = again
		awaitMembers(t, nodes...)
		cancel()
		if err := <-epochs; err != nil {
			t.Errorf("reading while node %d restarts: %v", i, err)
		}
	}
	for _, n := range nodes {
		if err := readAll(n.mountOn(t, "s3://data/"), files); err != nil {
			t.Error(err)
		}
		// A node that had lost its cache would refill it from the others, and the origin would not notice.
		st, err := n.Status(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if got := st.Bytes.FetchedFromPeers; got != 0 {
			t.Errorf("node %s fetched %d bytes from peers after its restart", n.id, got)
		}
	}
	if got, want := o.Counter.Bytes.Load(), sizeOf(files); got != want {
		t.Errorf("the origin sent %d bytes, want %d, each once", got, want)
	}
}

// A member crashes during another node's cold read.
func TestNodeDiesUnderReaders(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 3, nil)
	dir := nodes[0].mountOn(t, "s3://data/")
	read := make(chan error, 1)
	go func() { read <- readAll(dir, files) }()
	nodes[1].cluster.Group.Close() // without a leave message
	nodes[1].cluster.listen.Close()
	if err := <-read; err != nil {
		t.Errorf("reading while a member dies: %v", err)
	}
	if err := nodes[1].stop(); err == nil {
		t.Error("node kept running after its peer port failed")
	} else if !strings.Contains(err.Error(), "cluster") {
		t.Errorf("the error does not name the failed component: %v", err)
	}
	nodes[1].stop = func() error { return nil } // the error was checked above
}

func TestNonOwnerReadsThroughPeers(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 3, func(i int, cfg *config.Config) { cfg.NoOwner = i == 2 })
	if err := readAll(nodes[2].mountOn(t, "s3://data/"), files); err != nil {
		t.Fatal(err)
	}
	if got, want := o.Counter.Bytes.Load(), sizeOf(files); got != want {
		t.Errorf("the origin sent %d bytes, want %d", got, want)
	}
	var st *report.Status
	until(t, "the owners have stored what they sent", func() bool {
		var err error
		st, err = nodes[2].Status(t.Context())
		return err == nil && len(st.Datasets) == 1 && st.Datasets[0].CachedBytes >= sizeOf(files)
	})
	if st.Bytes.FetchedFromOrigin != 0 {
		t.Errorf("non-owner fetched %d bytes from the origin", st.Bytes.FetchedFromOrigin)
	}
	for _, m := range st.Members {
		if (m.OwnedShare == 0) != (m.Id == nodes[2].id) {
			t.Errorf("%s owns %.3f", m.Name, m.OwnedShare)
		}
	}
	if d := st.Datasets[0]; d.CachedBytes != sizeOf(files) {
		t.Errorf("owners hold %d bytes, want %d", d.CachedBytes, sizeOf(files))
	}
}

// SEMANTICS F4: After `shardwell refresh URI`, the next `open` of a file under URI queries the origin, on every node
// and for every endpoint. A node that misses the command applies it later, if it reconnects within an hour.
func TestRefreshReachesEveryNode(t *testing.T) {
	t.Parallel()
	needMounts(t)
	for _, mode := range []string{config.ConsistencyTTL, config.ConsistencyImmutable} {
		o := newOrigin(t, map[string][]byte{"a/k": []byte("old"), "b/k": []byte("old")})
		nodes := startCluster(t, o.URL(), 3, func(_ int, cfg *config.Config) { cfg.Consistency.Mode = mode })
		var dirs []string
		for _, n := range nodes {
			dir := n.mountOn(t, "s3://data/")
			if err := readAll(dir, map[string][]byte{"a/k": []byte("old"), "b/k": []byte("old")}); err != nil {
				t.Fatal(err)
			}
			dirs = append(dirs, dir)
		}
		put(t, o, "a/k", []byte("new and longer"))
		put(t, o, "b/k", []byte("new and longer"))
		put(t, o, "a/another", []byte("x"))
		if n, err := nodes[1].Refresh(t.Context(), "s3://data/a/", ""); err != nil || n.Invalidated == 0 {
			t.Errorf("refresh: %d entries invalidated, %v", n.Invalidated, err)
		}
		for i, dir := range dirs {
			if err := readAll(dir, map[string][]byte{"b/k": []byte("old")}); err != nil { // before any change is seen
				t.Errorf("%s: node %d outside the refreshed prefix: %v", mode, i, err)
			}
		}
		for i, dir := range dirs {
			if err := readAll(dir, map[string][]byte{"a/k": []byte("new and longer"), "a/another": []byte("x")}); err != nil {
				t.Errorf("%s: node %d after the refresh: %v", mode, i, err)
			}
		}
		for _, n := range nodes {
			if err := n.stop(); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestRefreshOfPerMountEndpoint(t *testing.T) {
	needMounts(t)
	o := newOrigin(t, map[string][]byte{"k": []byte("old")})
	n := start(t, testConfig(t, "http://"+freeAddr(t)))
	dir := mountpoint(t)
	mustMount(t, n, "s3://data/", dir, map[string]string{"endpoint": o.URL()})
	if err := readAll(dir, map[string][]byte{"k": []byte("old")}); err != nil {
		t.Fatal(err)
	}
	put(t, o, "k", []byte("new!"))
	if _, err := n.Refresh(t.Context(), "s3://data/", ""); err != nil {
		t.Errorf("refresh: %v", err)
	}
	if err := readAll(dir, map[string][]byte{"k": []byte("new!")}); err != nil {
		t.Error(err)
	}
}

// If peers do not know a mount's endpoint, the mounting node fetches each byte once itself.
func TestEndpointThatOnlyOneNodeReads(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := testFiles()
	o := newOrigin(t, files)
	nodes := startCluster(t, "http://127.0.0.1:1", 3, nil)
	dir := mountpoint(t)
	mustMount(t, nodes[0], "s3://data/", dir, map[string]string{"endpoint": o.URL(), "prefetchShards": "0"})
	if err := readAll(dir, files); err != nil {
		t.Error(err)
	}
	if got, want := o.Counter.Bytes.Load(), sizeOf(files); got != want {
		t.Errorf("the origin sent %d bytes, want %d", got, want)
	}
}

// SEMANTICS C4: The cluster rejects a joining node, and logs the reason, if the node has a different chunk or block
// size, an incompatible protocol version, or the same ID as an older running node.
func TestGeometryMismatchIsRejected(t *testing.T) {
	a := start(t, testConfig(t, "http://127.0.0.1:1"))
	cfg := testConfig(t, "http://127.0.0.1:1")
	cfg.ChunkSize = 4 << 20
	cfg.Join = []string{a.cluster.Group.Addr().String()}
	b := start(t, cfg)
	for _, n := range []*running{a, b} {
		until(t, "the other is refused", func() bool { return len(n.cluster.Group.Rejections()) == 1 })
		st, err := n.Status(t.Context())
		if err != nil || len(st.Refused) != 1 || !strings.Contains(st.Refused[0].Reason, "chunk") {
			t.Errorf("status: %+v, %v", st.Refused, err)
		}
		if !strings.Contains(n.log.String(), "member rejected") || !strings.Contains(n.log.String(), "4194304") {
			t.Errorf("log lacks the refusal and the sizes:\n%s", n.log)
		}
		if got := n.cluster.Ring.History().Current().Len(); got != 1 {
			t.Errorf("the ring has %d members", got)
		}
	}
}

// SEMANTICS C5: Nodes authenticate every request from a peer, and communicate over mutual TLS 1.3. The exception is
// that two nodes with `--peer-plaintext-data` do not encrypt the responses that carry blocks. A node without a
// cluster secret listens only on the loopback interface, unless `--insecure` is set.
func TestUnauthenticatedPeersAreRejected(t *testing.T) {
	t.Parallel()
	for _, change := range []func(*config.Config){
		func(c *config.Config) { c.Bind = "0.0.0.0:0" },
		func(c *config.Config) { c.PeerBind = "0.0.0.0:0" },
		func(c *config.Config) { c.PeerBind = "[::]:0" },
	} {
		cfg := testConfig(t, "http://127.0.0.1:1")
		change(&cfg)
		n, err := New(cfg, nil, nil)
		if err == nil {
			n.Close()
		}
		wantErrorLine(t, err, "refusing to listen", "--secret-file")
	}
	secretFile := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secretFile, []byte(strings.Repeat("0123456789", 4)+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	withSecret := func(_ int, cfg *config.Config) { cfg.SecretFile = secretFile }
	nodes := startCluster(t, "http://127.0.0.1:1", 2, withSecret)
	local := startCluster(t, "http://127.0.0.1:1", 1, func(int, *config.Config) {})
	for _, n := range append(local, nodes...) {
		if resp, err := http.Get(fmt.Sprintf("http://%s/", n.cluster.addr())); err == nil {
			resp.Body.Close()
			t.Errorf("GET without TLS: status %d, want a closed connection", resp.StatusCode)
		}
	}
	until(t, "members with the secret respond", func() bool {
		st, err := nodes[0].Status(t.Context())
		return err == nil && len(st.Unresponsive) == 0
	})
	outsider := testConfig(t, "http://127.0.0.1:1")
	outsider.Join = []string{nodes[0].cluster.Group.Addr().String()}
	s := start(t, outsider)
	<-s.cluster.Joined()
	if got := s.cluster.Ring.History().Current().Len(); got != 1 {
		t.Errorf("a node without the secret sees %d members", got)
	}
}
