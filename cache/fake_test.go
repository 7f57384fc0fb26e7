package cache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// small has eight blocks per chunk.
var small = chunk.Geometry{ChunkBytes: 512 << 10, BlockBytes: 64 << 10}

const (
	block      = 64 << 10
	chunkBytes = 8 * block
)

var errDisk = errors.New("input/output error")

// A fakeTier is an in-memory Tier with fault injection.
type fakeTier struct {
	mu    sync.Mutex
	files map[chunk.ObjectID]*fakeFile

	full       bool                          // reject all blocks
	reject     func(chunk.Block) bool        // reject matching blocks
	unreadable func(block uint32) (bad bool) // fail reads of matching blocks
	writable   chan struct{}                 // if not nil, writes block until it is closed
	writeDelay time.Duration
	runDelay   time.Duration // of ReadRun
	writers    atomic.Int64  // calls of PutRun that are waiting for writeDelay
	holds      atomic.Int64

	directWrites, directBlocks atomic.Int64 // direct calls of Store, and their blocks

	noAcquire bool
	owned     map[chunk.ObjectID]bool // argument of the latest Acquire
}

func newTier() *fakeTier {
	return &fakeTier{files: make(map[chunk.ObjectID]*fakeFile), owned: make(map[chunk.ObjectID]bool)}
}

func (t *fakeTier) Acquire(obj chunk.Object, id chunk.ObjectID, owned bool) (*fakeFile, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.noAcquire {
		return nil, errDisk
	}
	t.owned[id] = owned
	f := t.files[id]
	if f == nil {
		f = &fakeFile{t: t, size: obj.Size, blocks: make(map[uint32]chunk.Block)}
		t.files[id] = f
	}
	f.refs++
	return f, nil
}

func (t *fakeTier) Find(id chunk.ObjectID) (*fakeFile, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[id]
	if f == nil {
		return nil, os.ErrNotExist
	}
	f.refs++
	return f, nil
}

type fakeFile struct {
	t        *fakeTier
	size     int64
	refs     int
	reads    int
	writes   int
	consumed int // calls of ReleaseConsumed
	blocks   map[uint32]chunk.Block
}

func (f *fakeFile) Has(b uint32) bool {
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	_, ok := f.blocks[b]
	return ok
}

func (f *fakeFile) CachedBytes() (n int64) {
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	for _, b := range f.blocks {
		n += int64(len(b.Data))
	}
	return n
}

func (f *fakeFile) ReadAt(p []byte, off int64) (int, error) {
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	f.reads++
	for n := 0; n < len(p); {
		i := uint32((off + int64(n)) / block)
		b, ok := f.blocks[i]
		if !ok {
			return 0, fmt.Errorf("block %d is not present", i)
		}
		if f.t.unreadable != nil && f.t.unreadable(i) {
			return 0, errDisk
		}
		if chunk.Checksum(b.Data) != b.CRC {
			delete(f.blocks, i)
			return 0, fmt.Errorf("block %d: %w", i, chunk.ErrCorrupt)
		}
		n += copy(p[n:], b.Data[off+int64(n)-int64(i)*block:])
	}
	return len(p), nil
}

func (f *fakeFile) Ref(i uint32) (chunk.BlockRef, bool) {
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	b, ok := f.blocks[i]
	if ok {
		f.t.holds.Add(1)
	}
	return chunk.BlockRef{Index: i, CRC: b.CRC, Len: len(b.Data), Data: b.Data}, ok
}

func (f *fakeFile) Hold(b uint32) bool {
	_, ok := f.Ref(b)
	return ok
}

func (f *fakeFile) Unref(uint32) { f.t.holds.Add(-1) }

func (f *fakeFile) Window() int64 { return 1 << 40 }

func (f *fakeFile) PutRun(run []chunk.Block) error {
	f.t.writers.Add(1)
	time.Sleep(f.t.writeDelay)
	f.t.writers.Add(-1)
	if f.t.writable != nil {
		<-f.t.writable
	}
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	f.writes++
	for _, b := range run {
		if f.t.full || (f.t.reject != nil && f.t.reject(b)) {
			return errors.New("not admitted")
		}
		if _, ok := f.blocks[b.Index]; !ok {
			b.Data = bytes.Clone(b.Data)
			f.blocks[b.Index] = b
		}
	}
	return nil
}

func (f *fakeFile) MarkRead(bool) {}

func (f *fakeFile) Store(run []chunk.Block, _ evict.Arrival, direct bool) error {
	if !direct {
		return f.PutRun(run)
	}
	f.t.directWrites.Add(1)
	f.t.directBlocks.Add(int64(len(run)))
	return f.PutRun(run)
}

func (f *fakeFile) ReadRun(run []chunk.Block) error {
	time.Sleep(f.t.runDelay)
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	f.reads++
	for i, want := range run {
		b, ok := f.blocks[want.Index]
		if !ok || (f.t.unreadable != nil && f.t.unreadable(b.Index)) || chunk.Checksum(b.Data) != b.CRC {
			return errDisk
		}
		copy(want.Data, b.Data)
		run[i].CRC = b.CRC
	}
	return nil
}

func (f *fakeFile) Suspect(i uint32) {
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	if b, ok := f.blocks[i]; ok && chunk.Checksum(b.Data) != b.CRC {
		delete(f.blocks, i)
	}
}

func (f *fakeFile) Backing() (*os.File, bool) { return nil, false }

func (f *fakeFile) ReleaseConsumed() {
	f.t.mu.Lock()
	f.consumed++
	f.t.mu.Unlock()
	f.Release()
}

func (f *fakeFile) Release() {
	f.t.mu.Lock()
	defer f.t.mu.Unlock()
	f.refs--
	if f.refs < 0 {
		panic("released too often")
	}
}

// corrupt flips a bit in a block and reports whether the block was present.
func (t *fakeTier) corrupt(id chunk.ObjectID, i uint32) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	f := t.files[id]
	if f == nil || len(f.blocks[i].Data) == 0 {
		return false
	}
	b := f.blocks[i]
	b.Data = bytes.Clone(b.Data) // a BlockRef may point to it
	b.Data[len(b.Data)/2] ^= 4
	f.blocks[i] = b
	return true
}

// openFiles returns the number of unreleased files.
func (t *fakeTier) openFiles() (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range t.files {
		n += f.refs
	}
	return n
}

// oneStore serves all buckets from one store.
type oneStore struct{ objstore.Store }

func (o oneStore) Open(context.Context, objstore.Bucket, chunk.Access) (objstore.Store, error) {
	return o.Store, nil
}

type fetcherFunc func(context.Context, chunk.Request, chunk.Deliver) error

func (f fetcherFunc) Fetch(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
	return f(ctx, req, d)
}

// A fixture is a Cache with its dependencies.
type fixture struct {
	*Cache
	tier   *fakeTier
	origin *objstoretest.Mem
	arena  *mem.Arena
}

// newFixture returns a cache with a fake disk and origin. If change is not nil, it edits the
// configuration. The caller must call shutdown.
func newFixture(t *testing.T, buffers int, change func(*Config)) *fixture {
	t.Helper()
	arena, err := mem.New(block, int64(buffers)*block)
	if err != nil {
		t.Fatal(err)
	}
	r := &fixture{tier: newTier(), origin: objstoretest.NewMem(), arena: arena}
	cfg := Config{
		Geometry: small, Arena: arena, Disk: TierOf(r.tier),
		Origin: &OriginFetcher{Geometry: small, Origins: oneStore{r.origin}, Arena: arena},
	}
	if change != nil {
		change(&cfg)
	}
	r.Cache, err = New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// shutdown closes the cache and checks for leaks.
func (r *fixture) shutdown(t *testing.T) {
	t.Helper()
	r.Close()
	if n := r.tier.holds.Load(); n != 0 {
		t.Errorf("%d blocks are still held on disk", n)
	}
	if n := r.tier.openFiles(); n != 0 {
		t.Errorf("leaked %d references to tier files", n)
	}
	if n := r.Stats().OpenObjects.Load(); n != 0 {
		t.Errorf("%d objects are still open", n)
	}
	if n := r.Stats().Fetching.Load(); n != 0 {
		t.Errorf("%d fetches are still counted", n)
	}
	for _, l := range r.sched.lanes.Values() {
		if l.inFlight != 0 || l.requests != 0 || l.permits != 0 || l.files.Len() != 0 {
			t.Errorf("lane is not empty: %+v", l)
		}
	}
	if disk, memory := r.reserved[diskSpace].Load(), r.reserved[memorySpace].Load(); disk != 0 || memory != 0 {
		t.Errorf("%d blocks are still referenced on disk and %d in memory", disk, memory)
	}
	if n := r.dirty.Load(); n != 0 {
		t.Errorf("%d blocks are still dirty", n)
	}
	if !r.loading.TryAcquire(r.maxLoading()) {
		t.Error("blocks are still loading")
	}
	if err := r.arena.Close(); err != nil {
		t.Error(err)
	}
}

// put creates an object with size pseudo-random bytes.
func (r *fixture) put(key string, size int) (chunk.Object, []byte) {
	data := objstoretest.Bytes(uint64(size)<<16+uint64(len(key)), size)
	return objectOf(r.origin.Put(key, data)), data
}

func objectOf(info objstore.Info) chunk.Object {
	return chunk.Object{Origin: "https://s3.example.com", Bucket: "b", Key: info.Key, ETag: info.ETag, Size: info.Size}
}

func (r *fixture) open(t *testing.T, obj chunk.Object) *File {
	t.Helper()
	f, err := r.Open(obj)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// wantRead checks that reading n bytes at off returns that part of data.
func wantRead(t *testing.T, f *File, data []byte, off, n int) {
	t.Helper()
	p := make([]byte, n)
	got, err := f.ReadAt(t.Context(), p, int64(off))
	if err != nil {
		t.Errorf("read %d bytes at %d: %v", n, off, err)
	}
	if err == nil && (got != n || !bytes.Equal(p, data[off:off+n])) {
		t.Errorf("read %d bytes at %d: got %d, and wrong data", n, off, got)
	}
}

// collect returns copies of the blocks that ServeBlocks sends.
func (r *fixture) collect(ctx context.Context, req chunk.Request) (got []chunk.Block, err error) {
	err = r.ServeBlocks(ctx, req, func(p chunk.BlockRef) error {
		got = append(got, chunk.Block{Index: p.Index, CRC: p.CRC, Data: bytes.Clone(p.Data)})
		return nil
	})
	return got, err
}

// slowFetcher delivers the blocks of data with a pause before each.
func slowFetcher(data []byte, pause time.Duration) fetcherFunc {
	return func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
		for b := req.Span.First; b < req.Span.End(); b++ {
			select {
			case <-time.After(pause):
			case <-ctx.Done():
				return ctx.Err()
			}
			if err := deliver(blockOf(data, b)); err != nil {
				return err
			}
		}
		return nil
	}
}

func blockOf(data []byte, b uint32) chunk.Block {
	d := data[int(b)*block : min(len(data), int(b+1)*block)]
	return chunk.Block{Index: b, CRC: chunk.Checksum(d), Data: d}
}

// limitOrigin puts the origin behind a limiter with n slots.
func (r *fixture) limitOrigin(n int) {
	store := objstore.NewLimiter(n, 0).Wrap(r.origin, objstore.Bucket{}, "", nil)
	r.cfg.Origin = &OriginFetcher{Geometry: small, Origins: oneStore{store}, Arena: r.arena}
}

// readerLevel is the level of a node that does not own the chunk.
const readerLevel = chunk.LevelOwner + 2

// moveToDisk waits for pending writes and removes the object from memory.
func (r *fixture) moveToDisk(f *File) {
	f.obj.disk.flush()
	r.DropFromMemory(f.Object())
}
