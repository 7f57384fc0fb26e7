package pinstore

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

type testCluster struct {
	*rpctest.Cluster
	stores map[string]*Store // running nodes
	pins   atomic.Value
	ref    ref
}

// withManifest pins a manifest of count objects on eight nodes.
func withManifest(t *testing.T, count int, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &testCluster{Cluster: rpctest.New(8), stores: make(map[string]*Store)}
		defer c.Close()
		c.pins.Store([]dataset.Pin{})
		for _, n := range c.Nodes {
			c.stores[n.ID] = New(Config{Endpoint: n.Endpoint, Table: c.History.Current, Logger: slog.New(slog.DiscardHandler), Dir: t.TempDir(),
				Pins:    func() []dataset.Pin { return c.pins.Load().([]dataset.Pin) },
				GuardIO: func(_ string, call func() error, _ func()) error { return call() }})
			n.Go(c.stores[n.ID].Run)
		}
		var objects []objstore.Info
		for i := range count {
			objects = append(objects, objstore.Info{Key: fmt.Sprint(i), Size: int64(i), ETag: rand.Text() + rand.Text()})
		}
		var err error
		c.ref, err = c.stores["n0"].Save(t.Context(), manifest.Header{Origin: "https://o", Bucket: "b"}, slices.Values(objects))
		if err != nil {
			t.Fatal(err)
		}
		c.pins.Store([]dataset.Pin{{Dataset: evict.Dataset{Origin: "https://o", Bucket: "b"}, Manifest: c.ref}})
		c.expectCopies(t, dataset.MaxReplicas)
		test(t, c)
	})
}

func (c *testCluster) expectCopies(t *testing.T, want int) {
	t.Helper()
	got := 0
	for _, s := range c.stores {
		data, err := os.ReadFile(filepath.Join(s.cfg.Dir, fileName(c.ref)))
		if err == nil && sha256.Sum256(data) == c.ref.Digest {
			got++
		}
	}
	if got != want {
		t.Errorf("%d intact copies, want %d", got, want)
	}
}

func TestManifestSurvivesLossOfHolders(t *testing.T) {
	withManifest(t, 40_000, func(t *testing.T, c *testCluster) { // larger than one read
		lost := c.stores["n0"].holders(c.ref)[:4]
		for _, n := range c.Nodes {
			if slices.Contains(lost, n.ID) {
				c.Kill(n)
				delete(c.stores, n.ID)
			}
		}
		for id, s := range c.stores {
			readers := s.Readers(t.Context(), objstore.Bucket{Origin: "https://o", Name: "b"})
			if len(readers) != 1 || len(s.Readers(t.Context(), objstore.Bucket{Origin: "https://other", Name: "b"})) != 0 {
				t.Fatalf("%s has %d manifests, or one for another origin", id, len(readers))
			}
			if info, err := readers[0].Head(t.Context(), "777"); err != nil || info.Size != 777 {
				t.Errorf("%s: Head = %+v, %v", id, info, err)
			}
		}
		time.Sleep(3 * repairInterval)
		c.expectCopies(t, 4)
	})
}

func TestDamagedCopyIsReplacedAndUnpinnedOneRemoved(t *testing.T) {
	withManifest(t, 10, func(t *testing.T, c *testCluster) {
		holder := c.stores[c.stores["n0"].holders(c.ref)[0]]
		if err := os.WriteFile(filepath.Join(holder.cfg.Dir, fileName(c.ref)), make([]byte, c.ref.Size), 0o600); err != nil {
			t.Fatal(err)
		}
		time.Sleep(verifyInterval + time.Minute)
		c.expectCopies(t, dataset.MaxReplicas)
		c.pins.Store([]dataset.Pin{})
		time.Sleep(orphanTTL + time.Minute)
		c.expectCopies(t, 0)
	})
}

func TestManifestDescribesOnlyItsBucket(t *testing.T) {
	withManifest(t, 1, func(t *testing.T, c *testCluster) {
		other := objstore.Bucket{Origin: "https://o", Name: "other"}
		if readers := c.stores["n0"].Readers(t.Context(), other); len(readers) > 0 {
			t.Errorf("another bucket has %d manifests", len(readers))
		}
	})
}

// A manifest arrives before its pin.
func TestManifestWaitsForItsPin(t *testing.T) {
	withManifest(t, 1, func(t *testing.T, c *testCluster) {
		c.pins.Store([]dataset.Pin{})
		time.Sleep(orphanTTL - time.Minute)
		c.expectCopies(t, dataset.MaxReplicas)
	})
}

func TestSaveFailsIfNoHolderStoresTheManifest(t *testing.T) {
	net := rpctest.New(1)
	defer net.Close()
	s := New(Config{
		Endpoint: net.Nodes[0].Endpoint, Table: net.History.Current, Logger: slog.New(slog.DiscardHandler),
		Dir:     t.TempDir(),
		GuardIO: func(string, func() error, func()) error { return errors.New("the disk has failed") },
	})
	objects := slices.Values([]objstore.Info{{Key: "k", ETag: "e"}})
	r, err := s.Save(t.Context(), manifest.Header{Origin: "https://o", Bucket: "b"}, objects)
	if err == nil || r != (ref{}) {
		t.Errorf("Save = %v, %v", r, err)
	}
}
