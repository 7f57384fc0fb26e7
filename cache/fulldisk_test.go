package cache_test

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// protectAll is a policy that owns and protects every block.
type protectAll struct{}

func (protectAll) Owns(chunk.Object, chunk.ObjectID, uint32) bool      { return true }
func (protectAll) HandsOver(chunk.Object, chunk.ObjectID, uint32) bool { return false }
func (protectAll) Classify(chunk.Object, chunk.ObjectID) (evict.Class, int64) {
	return evict.Protected, 0
}
func (p protectAll) StandsIn(chunk.Object, chunk.ObjectID, uint32) bool { return false }

func (p protectAll) ClassifyStored(obj chunk.Object, id chunk.ObjectID, _ int64) (evict.Class, int64) {
	return p.Classify(obj, id)
}

func (protectAll) Admits(chunk.Object, chunk.ObjectID, int64) bool  { return true }
func (protectAll) Rotates(chunk.Object) (ds evict.Dataset, ok bool) { return ds, false }
func (protectAll) MayEvict(evict.Dataset, chunk.Object) bool        { return false }
func (protectAll) Freed(chunk.Object, int64)                        {}

// An owner with a full disk keeps the blocks of a slow peer until they are sent, even if its relay
// reserve is smaller than a chunk.
func TestRelayThroughFullDisk(t *testing.T) {
	shorttest.Skip(t)
	synctest.Test(t, relayThroughFullDisk)
}

func relayThroughFullDisk(t *testing.T) {
	g := chunk.Geometry{ChunkBytes: 512 << 10, BlockBytes: 64 << 10}
	origin := objstoretest.NewMem()
	c, dir := startDiskCache(t, origin, disk.Config{Path: t.TempDir(), Geometry: g, SizeBytes: 2 << 20, RelayBytes: 4 * (g.BlockBytes + 8<<10), Policy: protectAll{}},
		cache.Config{})
	serve := func(key string, slow bool) {
		data := make([]byte, g.ChunkBytes)
		rand.Read(data)
		obj := object(origin, key, data)
		origin.ResetCounts()
		span := g.ChunkSpan(obj.Size, 0)
		sent := make(map[uint32]bool)
		err := c.ServeBlocks(t.Context(), chunk.Request{Object: obj, ID: obj.ID(), Span: span, From: "peer", Level: chunk.LevelOwner + 1}, func(p chunk.BlockRef) error {
			if slow {
				time.Sleep(time.Millisecond) // let the fetch run ahead
			}
			got := make([]byte, p.Len)
			copy(got, p.Data)
			if p.File != nil {
				if _, err := p.File.ReadAt(got, p.Offset); err != nil {
					return err
				}
			}
			if off := int(p.Index) * int(g.BlockBytes); !bytes.Equal(got, data[off:off+p.Len]) {
				t.Errorf("block %d of %s: wrong data", p.Index, key)
			}
			sent[p.Index] = true
			return nil
		})
		if err != nil || len(sent) != int(span.Count) {
			t.Errorf("%s: %d blocks were sent, %v", key, len(sent), err)
		}
		if got := origin.Bytes(); slow && got != obj.Size {
			t.Errorf("%s: the origin sent %d bytes of an object of %d", key, got, obj.Size)
		}
	}
	for i := range 6 { // overfill the directory
		serve(fmt.Sprint("fill", i), false)
	}
	if owned, limit := dir.Capacity(); owned < limit/2 {
		t.Fatalf("%d bytes of %d are owned", owned, limit)
	}
	stored := dir.Stats().StoredBlocks.Load
	before, end := stored(), time.Now().Add(60*time.Second)
	for i := 0; stored() < before+24; i++ { // earlier objects are evicted concurrently
		serve(fmt.Sprint("passes", i), true)
		if t.Failed() || time.Now().After(end) {
			t.Fatalf("%d blocks passed through the disk", stored()-before)
		}
	}
}

// A block stays valid while it is sent, even if the whole cache is evicted meanwhile, and becomes
// evictable afterwards.
func TestEvictionDuringSend(t *testing.T) {
	shorttest.Skip(t)
	for _, owned := range []bool{true, false} {
		for _, chunks := range []int{1, 6, 10} { // 10 chunks exceed the cache
			t.Run(fmt.Sprintf("owned=%t chunks=%d", owned, chunks), func(t *testing.T) { slowReceiver(t, owned, chunks) })
		}
	}
}

func slowReceiver(t *testing.T, owned bool, chunks int) {
	g := chunk.Geometry{ChunkBytes: 512 << 10, BlockBytes: 64 << 10}
	const budget = 4 << 20
	origin := objstoretest.NewMem()
	path := t.TempDir()
	c, dir := startDiskCache(t, origin, disk.Config{Path: path, Geometry: g, SizeBytes: budget, RelayBytes: 1 << 20, CallTimeout: time.Minute},
		cache.Config{OwnsPart: func(chunk.Object, chunk.ObjectID) bool { return owned }})
	// Opening the object would count as a use, and keep it from ever becoming the oldest.
	stored := func(obj chunk.Object) bool {
		files, _ := filepath.Glob(filepath.Join(path, "objects", "*", obj.ID().String()+".*"))
		return len(files) > 0
	}
	read := func(key string, bytes int) chunk.Object {
		data := make([]byte, bytes)
		rand.Read(data)
		obj := object(origin, key, data)
		f, err := c.Open(obj)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		readAll(t, f, data, int(g.BlockBytes))
		return obj
	}
	churn := func(prefix string) {
		for i := range 2 * budget >> 20 {
			read(fmt.Sprint(prefix, i), 1<<20)
		}
	}
	data := make([]byte, chunks*int(g.ChunkBytes))
	rand.Read(data)
	obj := object(origin, "k", data)
	first := g.ChunkSpan(obj.Size, 0)
	next := uint32(0)
	err := c.ServeBlocks(t.Context(), chunk.Request{Object: obj, ID: obj.ID(), Span: first, From: "slow", Level: chunk.LevelOwner + 1}, func(p chunk.BlockRef) error {
		got := make([]byte, p.Len)
		half := p.Len / 2
		send := func(from, to int) {
			if p.File == nil {
				copy(got[from:to], p.Data[from:to])
			} else if _, err := p.File.ReadAt(got[from:to], p.Offset+int64(from)); err != nil {
				t.Error(err)
			}
		}
		send(0, half)
		if p.Index == 0 {
			if chunks > 1 { // stream the rest through the cache
				f, err := c.Open(obj)
				if err != nil {
					return err
				}
				readAll(t, f, data, int(g.BlockBytes))
				f.Close()
			}
			churn("during")
			if !stored(obj) {
				t.Error("object evicted during the send")
			}
		}
		send(half, p.Len)
		if off := int(p.Index) * int(g.BlockBytes); p.Index != next || chunk.Checksum(got) != p.CRC || !bytes.Equal(got, data[off:off+p.Len]) {
			t.Errorf("block %d, want %d: wrong index or data", p.Index, next)
		}
		next++
		return nil
	})
	if err != nil || next != first.Count {
		t.Fatalf("%d blocks of %d were sent: %v", next, first.Count, err)
	}
	if used, _ := dir.Usage(); used > budget {
		t.Errorf("%d bytes used, budget %d", used, budget)
	}
	end := time.Now().Add(30 * time.Second)
	for i := 0; stored(obj); i++ {
		churn(fmt.Sprint("after", i, "-"))
		if time.Now().After(end) {
			t.Fatal("object not evicted after the send")
		}
	}
}

// Prefetching more than the disk can hold must not evict blocks before they are read.
func TestPrefetchThroughFullDisk(t *testing.T) {
	shorttest.Skip(t)
	g := chunk.Geometry{ChunkBytes: 512 << 10, BlockBytes: 64 << 10}
	const dirChunks = 32
	for _, c := range []struct {
		name                   string
		readers, files, chunks int   // files per reader, chunks per file
		relay                  int64 // relay reserve in bytes; 0 means half a chunk
		memory                 int64 // arena buffers
	}{
		{"one reader", 1, 1, 3 * dirChunks, 0, 1024},
		{"one reader, little memory", 1, 1, 3 * dirChunks, 0, 64},
		{"three readers", 3, 1, 2 * dirChunks, 0, 1024},
		{"three readers, little memory", 3, 1, 2 * dirChunks, 0, 64},
		{"shards larger than the relay area", 1, 10, 12, 8 * g.ChunkBytes, 1024},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				origin := objstoretest.NewMem()
				over, _ := startDiskCache(t, origin, disk.Config{Path: t.TempDir(), Geometry: g, SizeBytes: dirChunks * g.ChunkBytes, RelayBytes: c.relay, Policy: protectAll{}},
					cache.Config{Arena: newArena(t, g, c.memory)})
				rounds := 1
				if c.readers > 1 { // the readers race, and about one round in a hundred costs a tenth more
					rounds = 4
				}
				for round := range rounds {
					var wg sync.WaitGroup
					for reader := range c.readers {
						wg.Go(func() {
							for file := range c.files {
								data := make([]byte, int64(c.chunks)*g.ChunkBytes)
								rand.Read(data)
								readSlowly(t, over, object(origin, fmt.Sprint(round, reader, file), data), c.readers == 1)
							}
						})
					}
					wg.Wait()
				}
				total := int64(rounds*c.readers*c.files*c.chunks) * g.ChunkBytes
				if copies := float64(origin.Bytes()) / float64(total); copies > 1.05 {
					t.Errorf("the origin sent %.2f copies in %d requests", copies, len(origin.Gets()))
				}
			})
		})
	}
}

// readSlowly reads an object in half blocks. If alone is set, it lets prefetching finish before
// each read.
func readSlowly(t *testing.T, c *cache.Cache, obj chunk.Object, alone bool) {
	f, err := c.Open(obj)
	if err != nil {
		t.Error(err)
		return
	}
	defer f.Close()
	p := make([]byte, 32<<10)
	for off := int64(0); off < obj.Size; off += int64(len(p)) {
		f.Prefetch(off, obj.Size-off)
		if alone {
			synctest.Wait()
		}
		if _, err := f.ReadAt(t.Context(), p, off); err != nil {
			t.Errorf("read at %d: %v", off, err)
			return
		}
	}
}

// An owner's memory must not grow with the data that it has passed on, even if the disk is faster than the peer.
func TestServedBlocksLeaveMemory(t *testing.T) {
	g := chunk.Geometry{ChunkBytes: 512 << 10, BlockBytes: 64 << 10}
	origin := objstoretest.NewMem()
	arena := newArena(t, g, 256)
	c, dir := startDiskCache(t, origin, disk.Config{Path: t.TempDir(), Geometry: g, CallTimeout: time.Minute}, cache.Config{Arena: arena})
	await := func(what string, done func() bool) {
		for start := time.Now(); !done(); time.Sleep(time.Millisecond) {
			if time.Since(start) > 30*time.Second {
				t.Fatalf("timed out waiting until %s", what)
			}
		}
	}
	obj := object(origin, "k", bytes.Repeat([]byte{1}, int(g.ChunkBytes)))
	span := g.ChunkSpan(obj.Size, 0)
	req := chunk.Request{Object: obj, ID: obj.ID(), Span: span, From: "slow", Level: chunk.LevelOwner + 1}
	err := c.ServeBlocks(t.Context(), req, func(chunk.BlockRef) error {
		await("the chunk is stored", func() bool { return dir.Stats().StoredBlocks.Load() == int64(span.Count) })
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	await("all buffers are free", func() bool { return arena.InUse() == 0 })
}
