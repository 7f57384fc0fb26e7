package prefetch_test

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/fuse/prefetch/nextfile"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	kib, mib, gib = int64(1) << 10, int64(1) << 20, int64(1) << 30
	block         = 256 * kib
	chunkBlocks   = 32
	peerLatency   = 300 * time.Microsecond
)

// A network describes the origin and the links. Rates are bytes per second.
type network struct {
	latency      time.Duration
	stream, link float64
	owner        bool // the reader's node owns the data
	unshared     bool // it downloads the data in place of the owner
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

type blockKey struct {
	key   string
	index int64
}

// A node is a cache with a link to the origin or to an upstream node. It runs in virtual time.
type node struct {
	network
	upstream *node
	window   chan struct{} // one element per quarter of a chunk that is being prefetched
	turn     chan struct{} // held while taking part of the window
	fetches  sync.WaitGroup

	mu       sync.Mutex
	blocks   map[blockKey]chan struct{} // closed on arrival
	linkFree time.Time
	received map[string]int64 // bytes
	requests int64

	// If transientBlocks is set, the node retains roomBlocks more blocks. It evicts later ones, oldest first.
	roomBlocks, transientBlocks int
	transient                   []blockKey
}

func newNode(net network, upstream *node) *node {
	chunkTime := net.latency.Seconds() + float64(chunkBlocks*block)/net.stream
	chunks := max(8, int(1.5*net.link*chunkTime)/int(chunkBlocks*block))
	return &node{
		network: net, upstream: upstream, window: make(chan struct{}, 4*chunks), turn: make(chan struct{}, 1),
		blocks: make(map[blockKey]chan struct{}), received: make(map[string]int64),
	}
}

func (n *node) arrival(key string, index int64) chan struct{} {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.blocks[blockKey{key, index}]
}

func (n *node) has(key string, index int64) bool {
	select {
	case <-n.arrival(key, index):
		return true
	default:
		return false
	}
}

// fetch starts one request for each run of missing blocks in [first, end).
func (n *node) fetch(obj chunk.Object, first, end int64, running *sync.WaitGroup) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for first < end {
		last := first
		for ; last < end && n.blocks[blockKey{obj.Key, last}] == nil; last++ {
			n.blocks[blockKey{obj.Key, last}] = make(chan struct{})
			n.received[obj.Key] += min(block, obj.Size-last*block)
		}
		if from := first; last > from {
			n.requests++
			running.Go(func() { n.transfer(obj, from, last) })
		}
		first = last + 1
	}
}

func (n *node) transfer(obj chunk.Object, first, end int64) {
	rate := n.stream
	if n.upstream == nil {
		time.Sleep(n.latency)
	} else {
		rate = n.link
		time.Sleep(peerLatency)
		n.upstream.fetch(obj, first, end, &n.upstream.fetches)
	}
	for i := first; i < end; i++ {
		if n.upstream != nil {
			<-n.upstream.arrival(obj.Key, i)
		}
		bytes := float64(min(block, obj.Size-i*block))
		n.mu.Lock()
		n.linkFree = time.Now().Add(max(0, time.Until(n.linkFree)) + seconds(bytes/n.link))
		delay := max(time.Until(n.linkFree), seconds(bytes/rate))
		n.mu.Unlock()
		time.Sleep(delay)
		n.store(blockKey{obj.Key, i})
	}
}

// store announces a block that has arrived.
func (n *node) store(b blockKey) {
	n.mu.Lock()
	defer n.mu.Unlock()
	close(n.blocks[b])
	n.roomBlocks--
	if n.transientBlocks > 0 && n.roomBlocks < 0 {
		n.transient = append(n.transient, b)
	}
	if len(n.transient) > n.transientBlocks {
		delete(n.blocks, n.transient[0])
		n.transient = n.transient[1:]
	}
}

// prefetch starts to fetch a range, chunk by chunk as the window allows.
func (n *node) prefetch(ctx context.Context, obj chunk.Object, off, bytes int64) {
	last := (min(off+bytes, obj.Size) + block - 1) / block
	for next := off / block; next < last && ctx.Err() == nil; {
		end := min(last, next-next%chunkBlocks+chunkBlocks)
		for next < end && n.arrival(obj.Key, next) != nil {
			next++
		}
		first := next
		next = end
		quarters := (end - first + chunkBlocks/4 - 1) / (chunkBlocks / 4)
		if quarters == 0 {
			continue
		}
		n.turn <- struct{}{}
		for range quarters {
			n.window <- struct{}{}
		}
		<-n.turn
		var running sync.WaitGroup
		n.fetch(obj, first, end, &running)
		n.fetches.Go(func() {
			running.Wait()
			for range quarters {
				<-n.window
			}
		})
	}
}

func (n *node) bytes(match func(key string) bool) (sum int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for key, bytes := range n.received {
		if match == nil || match(key) {
			sum += bytes
		}
	}
	return sum
}

// A world is a mount of a bucket, wired like package fuse.
type world struct {
	sizes         map[string]int64
	keys          []string
	layout        prefetch.Trace // whose metadata all files have
	passthrough   bool           // a file that is complete at its open is read without the Reader
	hidesEviction bool           // other mounts take the space, so the files do not report a full cache
	readBytes     atomic.Int64
	local, owner  *node
	group         prefetch.Group
	next          *nextfile.Prefetcher
	tasks         sync.WaitGroup
	stop          context.CancelFunc

	mu     sync.Mutex
	needed map[blockKey]int64 // bytes of the blocks that were read
}

func newWorld(net network, mode prefetch.Mode, sizes map[string]int64) *world {
	w := &world{sizes: sizes, keys: slices.Sorted(maps.Keys(sizes)), needed: make(map[blockKey]int64)}
	w.owner = newNode(net, nil)
	w.local = w.owner
	if !net.owner && !net.unshared {
		w.local = newNode(net, w.owner)
	}
	w.next = nextfile.New(nextfile.Config{
		Files: 4, Bytes: 8 * gib, Started: new(atomic.Int64),
		Open: func(obj chunk.Object) (nextfile.File, error) { return w.openFile(obj.Key), nil },
		Resolve: func(_ context.Context, key string, _ namespace.Effort) (chunk.Object, error) {
			if sizes[key] == 0 {
				return chunk.Object{}, objstore.ErrNotExist
			}
			return w.object(key), nil
		},
	})
	w.group = prefetch.Group{Bytes: 8 * gib, Bucket: w, OnWait: w.next.Waited, OnOverrun: w.next.Overrun}
	w.group.LoadAtOwners = w.next.LoadAtOwners
	w.group.Planned = w.next.Planned
	w.group.SetMode(mode)
	ctx, stop := context.WithCancel(context.Background())
	w.stop = stop
	w.tasks.Go(func() { w.next.Run(ctx) })
	return w
}

// close leaves the mount idle for a while, and then ends it.
func (w *world) close() {
	time.Sleep(time.Minute)
	w.stop()
	w.group.Close()
	w.tasks.Wait()
	w.local.fetches.Wait()
	w.owner.fetches.Wait()
}

func (w *world) object(key string) chunk.Object { return chunk.Object{Key: key, Size: w.sizes[key]} }

func (w *world) neededBytes() (sum int64) {
	for _, bytes := range w.needed {
		sum += bytes
	}
	return sum
}

// List takes a round trip for each page, although a real mount would have some of them cached.
func (w *world) List(_ context.Context, prefix, token string) (page []chunk.Object, next string, _ error) {
	i, _ := slices.BinarySearch(w.keys, prefix)
	if token != "" {
		i, _ = strconv.Atoi(token)
	}
	w.mu.Lock()
	_, cached := w.needed[blockKey{prefix, int64(i)}]
	w.needed[blockKey{prefix, int64(i)}] = 0
	w.mu.Unlock()
	if !cached {
		time.Sleep(w.owner.latency)
	}
	for ; i < len(w.keys) && strings.HasPrefix(w.keys[i], prefix); i++ {
		if len(page) == 1000 {
			return page, strconv.Itoa(i), nil
		}
		page = append(page, w.object(w.keys[i]))
	}
	return page, "", nil
}

func (w *world) FetchAhead(ctx context.Context, obj chunk.Object, _ bool) (bool, error) {
	cached := w.openFile(obj.Key).CachedBytes() == obj.Size
	w.owner.prefetch(ctx, obj, 0, obj.Size)
	return cached, nil
}

// A file is an open object of a world.
type file struct {
	w      *world
	obj    chunk.Object
	onWait func(int64, time.Time)
	ctx    context.Context
	cancel context.CancelFunc

	mu       sync.Mutex
	previous chan struct{} // closed when the latest range has left the queue
	latest   [2]int64
}

func (w *world) openFile(key string) *file {
	f := &file{w: w, obj: w.object(key)}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	return f
}

func (f *file) ReadAt(_ context.Context, p []byte, off int64) (int, error) {
	head, tail := f.w.layout.Head, f.w.layout.Tail
	if head != nil || tail != nil {
		f.load(off, int64(len(p)))
	}
	if at := off - (f.obj.Size - int64(len(tail))); at >= 0 {
		copy(p, tail[at:])
	} else if off < int64(len(head)) {
		copy(p, head[off:])
	}
	return len(p), nil
}

func (f *file) ReadExact(_ context.Context, off, n int64, _ func([][]byte)) bool {
	owner, start := f.w.owner, time.Now()
	if n > block || owner.has(f.obj.Key, off/block) {
		return false
	}
	for _, node := range slices.Compact([]*node{owner, f.w.local}) { // the owner's counts stand for the origin's
		node.mu.Lock()
		node.requests++
		node.received[f.obj.Key] += n
		node.mu.Unlock()
	}
	time.Sleep(owner.latency + seconds(float64(n)/owner.stream))
	f.onWait(off, start)
	return true
}

func (f *file) Has(off, n int64) bool {
	for i := off / block; i*block < off+n; i++ {
		if f.w.local.arrival(f.obj.Key, i) == nil {
			return false
		}
	}
	return true
}

func (f *file) TransientBytes() (int64, bool) {
	n := f.w.local
	n.mu.Lock()
	defer n.mu.Unlock()
	return int64(n.transientBlocks) * block * 3 / 4, n.transientBlocks > 0 && n.roomBlocks <= 0 && !f.w.hidesEviction
}

func (f *file) LoadChunk(_ context.Context, off int64) int64 {
	if f.w.local.arrival(f.obj.Key, off/block) != nil {
		return 0
	}
	off -= off % (chunkBlocks * block)
	n := min(chunkBlocks*block, f.obj.Size-off)
	f.load(off, n)
	return n
}

func (f *file) CancelPrefetch(int64, int64)                {}
func (f *file) Close()                                     { f.cancel() }
func (f *file) OnOriginWait(report func(int64, time.Time)) { f.onWait = report }

func (f *file) CachedBytes() int64 {
	if f.w.local.has(f.obj.Key, 0) && f.obj.Size <= block {
		return f.obj.Size
	}
	return 0
}

func (f *file) Conditions() chunk.Conditions {
	n := f.w.local
	n.mu.Lock()
	defer n.mu.Unlock()
	return chunk.Conditions{
		Bandwidth: n.link, Owned: n.owner, Unshared: n.unshared, Horizon: max(300*time.Millisecond, 3*n.latency),
		Full:         time.Until(n.linkFree) > 2*seconds(float64(block)/n.stream),
		RequestBytes: chunkBlocks * block, TransferTime: seconds(float64(chunkBlocks*block) / n.stream),
		Requests: int64(cap(n.window)) / 4,
	}
}

func (f *file) FetchAhead(ctx context.Context, off, n int64, _ chunk.Priority) error {
	if !f.w.local.unshared {
		f.w.owner.prefetch(ctx, f.obj, off, n)
	}
	return nil
}

func (f *file) Prefetch(off, n int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	end := off + n
	if f.latest[0] <= off && off <= f.latest[1] {
		off = f.latest[1]
		f.latest[1] = max(off, end)
	} else {
		f.latest = [2]int64{off, end}
	}
	if end <= off {
		return
	}
	previous, done := f.previous, make(chan struct{})
	f.previous = done
	f.w.tasks.Go(func() {
		defer close(done)
		if previous != nil {
			<-previous
		}
		f.w.local.prefetch(f.ctx, f.obj, off, end-off)
	})
}

// A descriptor is a file that a process has opened.
type descriptor struct {
	*file
	reader  *prefetch.Reader
	process uint32
	unseen  bool // see world.passthrough
}

func (w *world) open(process int, key string) *descriptor {
	const noSuchThread = 1 << 30
	f := w.openFile(key)
	w.next.Opened(key)
	reader := w.group.Open(key, f.obj.Size, f)
	if reader.LoadsModel() {
		f.Prefetch(0, f.obj.Size)
	}
	unseen := w.passthrough
	for i := int64(0); unseen && i*block < f.obj.Size; i++ {
		unseen = w.local.has(key, i)
	}
	if unseen {
		reader.ReadsUnseen()
	}
	return &descriptor{f, reader, uint32(noSuchThread + process), unseen}
}

func (d *descriptor) close() {
	d.reader.Close()
	d.file.Close()
}

// read reads n bytes at off in requests of at most step bytes.
func (d *descriptor) read(off, n, step int64) {
	for end := min(off+n, d.obj.Size); off < end; off += step {
		d.request(off, min(step, end-off))
	}
}

func (d *descriptor) request(off, n int64) {
	w, key := d.w, d.obj.Key
	var progress prefetch.Progress
	if !d.unseen {
		progress = d.reader.Read(off, n)
	}
	if progress.Consumed {
		w.next.Reading(key, d.process)
	}
	time.Sleep(time.Nanosecond) // the prefetch starts first, as in the cache
	if !d.reader.FetchRecord(d.ctx, progress, off, n, nil) {
		d.load(off, n)
	}
	w.readBytes.Add(n)
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := off / block; i*block < off+n; i++ {
		w.needed[blockKey{key, i}] = min(block, d.obj.Size-i*block)
	}
}

// load waits until the blocks of a range are on the reader's node.
func (f *file) load(off, n int64) {
	w, key, start := f.w, f.obj.Key, time.Now()
	first, end := off/block, (off+n+block-1)/block
	uncached := int64(-1)
	for i := end - 1; i >= first; i-- {
		if !w.owner.has(key, i) {
			uncached = i
		}
	}
	w.local.fetch(f.obj, first, end, &w.local.fetches)
	for i := first; i < end; i++ {
		if arrival := w.local.arrival(key, i); arrival != nil { // otherwise it has come and gone
			<-arrival
		}
	}
	if uncached >= 0 {
		f.onWait(uncached*block, start)
	}
}
