package cache_test

import (
	"bytes"
	"context"
	mathrand "math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func nodeIdentity() chunk.Identity { return chunk.NodeIdentity }

// startWholeCache runs a cache whose disk calls have timeouts, as on a node.
func startWholeCache(t *testing.T, path string, origin *objstoretest.Mem, cfg cache.Config) *cache.Cache {
	g := chunk.DefaultGeometry()
	cfg.Arena = newArena(t, g, 256)
	d := disk.Config{Path: path, Geometry: g, SizeBytes: 1 << 30, CallTimeout: time.Minute, Arena: cfg.Arena}
	c, _ := startDiskCache(t, origin, d, cfg)
	return c
}

// readSmall reads an object as a mount does, and reports whether that needed no File.
func readSmall(t *testing.T, c *cache.Cache, obj chunk.Object, want []byte) (wasWhole bool) {
	if whole := c.ReadWhole(t.Context(), chunk.Request{Object: obj}); whole != nil {
		defer whole.Release()
		if got, _ := whole.Read(0, obj.Size); !bytes.Equal(got, want) {
			t.Errorf("%s has the wrong content", obj.Key)
		}
		return true
	}
	f, err := c.OpenAs(obj, nodeIdentity)
	if err != nil {
		t.Error(err)
		return false
	}
	defer f.Close()
	f.StoreOnSecondRead()
	readAll(t, f, want, len(want))
	f.CachedBytes() // waits for the write
	return false
}

// Whichever byte of its sidecar is damaged, a small file has the right content. An intact one needs no File.
func TestWholeReadsOfDamagedCache(t *testing.T) {
	seed := mathrand.Uint64()
	t.Logf("seed %d", seed)
	rng := mathrand.New(mathrand.NewPCG(seed, 0))
	path := t.TempDir()
	origin := objstoretest.NewMem()
	contents := make(map[chunk.Object][]byte)
	for i := range 200 {
		data := make([]byte, 1+rng.IntN([]int{100, 200 << 10}[i%2]))
		_, _ = mathrand.NewChaCha8([32]byte{byte(i)}).Read(data)
		contents[object(origin, strconv.Itoa(i), data)] = data
	}
	t.Run("fill", func(t *testing.T) {
		c := startWholeCache(t, path, origin, cache.Config{})
		for obj, data := range contents {
			readSmall(t, c, obj, data)
		}
	})
	sidecars := make(map[chunk.Object]string)
	isIntact := make(map[chunk.Object]bool)
	longAgo := time.Now().Add(-time.Hour)
	for obj := range contents {
		id := obj.ID().String()
		name := filepath.Join(path, "objects", id[:2], id+".meta")
		st, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		sidecars[obj] = name
		isIntact[obj] = rng.IntN(4) == 0
		if !isIntact[obj] {
			flip(t, name, rng.Int64N(st.Size()))
		}
		if err := os.Chtimes(name, longAgo, longAgo); err != nil {
			t.Fatal(err)
		}
	}
	c := startWholeCache(t, path, origin, cache.Config{})
	for obj, data := range contents {
		wasWhole := readSmall(t, c, obj, data)
		if !isIntact[obj] {
			continue
		}
		if st, err := os.Stat(sidecars[obj]); !wasWhole || err != nil || time.Since(st.ModTime()) > time.Minute {
			t.Errorf("%s: read whole: %t; its use was not recorded, or %v", obj.Key, wasWhole, err)
		}
	}
}

// A slowOwner sends one object once it is released.
type slowOwner struct {
	data     []byte
	requests atomic.Int64
	release  chan struct{}
}

func (o *slowOwner) Fetch(_ context.Context, _ chunk.Request, deliver chunk.Deliver) error {
	o.requests.Add(1)
	<-o.release
	return deliver(chunk.Block{Data: o.data, CRC: chunk.Checksum(o.data), Route: chunk.RoutePeerCache})
}

func TestSimultaneousWholeReadsShareARequest(t *testing.T) {
	origin := objstoretest.NewMem()
	owner := &slowOwner{data: []byte("a sample"), release: make(chan struct{})}
	obj := object(origin, "sample", owner.data)
	c := startWholeCache(t, t.TempDir(), origin, cache.Config{
		Peers:    owner,
		Level:    func(chunk.Request) chunk.Level { return chunk.LevelOwner + 2 },
		OwnsPart: func(chunk.Object, chunk.ObjectID) bool { return false },
		Owns:     func(chunk.Object, chunk.ObjectID, uint32) bool { return false },
	})
	const readers = 8
	var running sync.WaitGroup
	for range readers {
		running.Go(func() {
			if !readSmall(t, c, obj, owner.data) {
				t.Error("a first read opened the object")
			}
		})
	}
	for c.WholeReaders(obj.ID()) < readers {
		time.Sleep(time.Millisecond)
	}
	close(owner.release)
	running.Wait()
	if n := owner.requests.Load(); n != 1 || c.Stats().ReadBytes[cache.FromPeer].Load() != readers*obj.Size {
		t.Errorf("%d requests, and %d bytes counted", n, c.Stats().ReadBytes[cache.FromPeer].Load())
	}
	readSmall(t, c, obj, owner.data) // stores the object
	readSmall(t, c, obj, owner.data)
	if n := owner.requests.Load(); n != 2 {
		t.Errorf("three rounds of reads took %d requests, want 2", n)
	}
}
