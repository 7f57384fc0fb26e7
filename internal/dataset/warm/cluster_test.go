package warm

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/peer/health"
)

const mib = datasettest.ChunkBytes

var (
	testBucket  = objstore.Bucket{Origin: "https://o", Name: "b"}
	wholeBucket = []string{"s3://b/"}
)

// testCluster runs warm services and serves the metadata of one bucket.
type testCluster struct {
	*datasettest.Cluster
	t            *testing.T
	bucket       objstore.Bucket // as the nodes read it
	services     []*Service
	budgets      []*budget.Budget
	lists, heads atomic.Int64
	snapshots    sync.Map // *Snapshot by name
	manifests    sync.Map // []byte by dataset.ManifestRef

	mu    sync.Mutex
	files map[string]int64               // sizes by key
	fail  func(op, subject string) error // op is "head" or "list"
}

// numbered returns count files of 1 MiB.
func numbered(format string, count int) map[string]int64 {
	files := make(map[string]int64)
	for i := range count {
		files[fmt.Sprintf(format, i)] = mib
	}
	return files
}

func withCluster(t *testing.T, size int, files map[string]int64, test func(*testing.T, *testCluster)) {
	withZones(t, make([]string, size), files, test)
}

// withZones is like withCluster, with one node for each entry of zones.
func withZones(t *testing.T, zones []string, files map[string]int64, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{Cluster: datasettest.New(len(zones), zones...), t: t, bucket: testBucket, files: files, fail: func(string, string) error { return nil }}
		defer c.Close()
		for _, n := range c.Nodes {
			puller := pull.New(pull.Config{
				Health: health.New(health.Config{}), Endpoint: n.Endpoint, Policy: n.Policy, Store: n, Authenticate: SourceOpener(c.openSource).Authenticate,
			})
			memory := budget.New()
			c.budgets = append(c.budgets, memory)
			s := New(Config{
				Endpoint: n.Endpoint, Members: c.Members, Policy: n.Policy, Pull: puller, Metadata: c, Logger: slog.New(slog.DiscardHandler),
				OpenSnapshot: func(_ context.Context, name string) (*Snapshot, error) {
					snap, _ := c.snapshots.Load(name)
					return snap.(*Snapshot), nil
				},
				OpenSource: c.openSource, Budget: memory,
				OpenManifest: c.openManifest, SaveManifest: c.saveManifest,
				Locate: func(u config.URI) (objstore.Bucket, string, error) { return c.bucket, u.Prefix, nil },
			})
			c.services = append(c.services, s)
			n.Go(s.Run)
		}
		time.Sleep(3 * time.Second)
		test(t, c)
	})
}

// saveManifest returns a reference whose size is the number of objects.
func (c *testCluster) saveManifest(_ context.Context, h manifest.Header, objects iter.Seq[objstore.Info]) (dataset.ManifestRef, error) {
	sorted := slices.SortedFunc(objects, func(a, b objstore.Info) int { return strings.Compare(a.Key, b.Key) })
	var buf bytes.Buffer
	err := manifest.Write(&buf, manifest.Header{Bucket: h.Bucket}, func(yield func(objstore.Info, error) bool) {
		for _, info := range sorted {
			if !yield(info, nil) {
				return
			}
		}
	})
	ref := dataset.ManifestRef{Digest: sha256.Sum256(buf.Bytes()), Size: int64(len(sorted))}
	c.manifests.Store(ref, buf.Bytes())
	return ref, err
}

func (c *testCluster) openManifest(ctx context.Context, ref dataset.ManifestRef) (*manifest.Reader, error) {
	data, _ := c.manifests.Load(ref)
	r := bytes.NewReader(data.([]byte))
	return manifest.Open(ctx, manifest.FromReaderAt(r), r.Size())
}

func (c *testCluster) failMetadata(fail func(op, subject string) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fail = fail
}

func (c *testCluster) Head(_ context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	c.heads.Add(1)
	c.mu.Lock()
	defer c.mu.Unlock()
	size, ok := c.files[key]
	err := c.fail("head", key)
	if err == nil && !ok {
		err = objstore.ErrNotExist
	}
	return objstore.Info{Key: key, ETag: "e" + key, Size: size}, 0, err
}

func (c *testCluster) List(_ context.Context, _ objstore.Query, req objstore.ListRequest) (page objstore.Page, _ time.Duration, _ error) {
	c.lists.Add(1)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, key := range slices.Sorted(maps.Keys(c.files)) {
		if rest, ok := strings.CutPrefix(key, req.Prefix); !ok || key < req.Token || (req.Delimiter != "" && strings.Contains(rest, "/")) {
			continue
		}
		if len(page.Objects) == 1000 {
			page.Next = key
			break
		}
		page.Objects = append(page.Objects, objstore.Info{Key: key, ETag: "e" + key, Size: c.files[key]})
	}
	return page, 0, c.fail("list", req.Prefix)
}

// listOf returns the Target.List for keys of the test bucket.
func listOf(keys ...string) []byte {
	var list bytes.Buffer
	z := gzip.NewWriter(&list)
	_, _ = fmt.Fprint(z, "s3://b/", strings.Join(keys, "\ns3://b/"))
	_ = z.Close()
	return list.Bytes()
}

// try performs an action on a node and returns the last status.
func (c *testCluster) try(node int, action Action, target *Target) (last *Status, err error) {
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Minute)
	defer cancel()
	err = c.services[node].Apply(ctx, action, target, func(s *Status) error { last = s; return nil })
	return last, err
}

// start begins to load a target through a node, leaves it running and returns a target with only its name.
func (c *testCluster) start(node int, target *Target) *Target {
	c.t.Helper()
	named, detached := &Target{}, errors.New("detached")
	err := c.services[node].Apply(c.t.Context(), Load, target, func(s *Status) error { named.Name = s.Name; return detached })
	if !errors.Is(err, detached) {
		c.t.Fatal(err)
	}
	return named
}

func (c *testCluster) await(node int, action Action, target *Target, wantPhase string) *Status {
	c.t.Helper()
	s, err := c.try(node, action, target)
	if err != nil || s.GetPhase() != wantPhase {
		c.t.Fatalf("%s: phase %q (%q, %v), %v; want %q", action, s.GetPhase(), s.GetError(), s.GetMissingCounts(), err, wantPhase)
	}
	return s
}

// run loads a target, with a list of the given keys if there are any.
func (c *testCluster) run(target *Target, wantPhase string, keys ...string) *Status {
	c.t.Helper()
	if len(keys) > 0 {
		target.List = listOf(keys...)
	}
	return c.await(0, Load, target, wantPhase)
}

func (c *testCluster) apply(action Action, target *Target) *Status {
	c.t.Helper()
	return c.await(0, action, target, "")
}

// coordinatorOf returns the index of the node that would coordinate an administrator's target.
func (c *testCluster) coordinatorOf(target *Target) int {
	id := c.services[0].targets.coordinator(nameOf(target))
	return slices.IndexFunc(c.Nodes, func(n *datasettest.Node) bool { return n.ID == id })
}

// owners returns the number of nodes that count a file as their own.
func (c *testCluster) owners(key string) (count int) {
	for _, n := range c.Nodes {
		if obj := object("b", key, mib); n.Policy.Owns(obj, obj.ID(), 0) {
			count++
		}
	}
	return count
}

// expect compares the printed forms of got and want.
func expect(t *testing.T, what string, got, want any) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%s = %v, want %v", what, got, want)
	}
}

func missingURIs(s *Status) (uris []string) {
	for _, m := range s.Missing {
		uris = append(uris, m.Reason+":"+strings.TrimPrefix(m.Uri, "s3://b/"))
	}
	return uris
}
