package cache

import (
	"container/list"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/shardwell/shardwell/cache/window"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// maxWindowChunks fills 100 Gbit/s through a relay tree with a delay of 0.7 s.
	maxWindowChunks = 1024
	// maxLanes bounds the buckets whose window is remembered.
	maxLanes = 1024
	// fetchesPerChunk bounds the number of small fetches: each counts against the window as at
	// least this fraction of a chunk.
	fetchesPerChunk = 4
	// Every block and every read may free space, and finding that no file has enough takes about
	// 20 ns per file. After such a search of at least minPauseFiles, the next one waits pausePerFile
	// for each, so that searches hold the lock for about 2% of the time however many files there are.
	pausePerFile  = time.Microsecond
	minPauseFiles = 32
)

// The scheduler decides when to start the fetches that no reader or peer is blocked on. Work that
// it has not started is only a range in a queue, which nothing can wait for.
type scheduler struct {
	geometry  chunk.Geometry
	maxChunks int

	mu      sync.Mutex
	lanes   *simplelru.LRU[laneKey, *lane]
	backlog map[*lane]struct{} // lanes with queued work
}

type laneKey struct{ origin, bucket string }

// A lane is the window and the queues of one bucket, so that a stalled bucket does not hold up
// others. Its fields are guarded by scheduler.mu.
type lane struct {
	window   *window.Window
	inFlight int64     // bytes charged by fetches and permits
	readers  list.List // of *File with wanted ranges and a reader, oldest first
	later    list.List // likewise without a reader
	search   searchState
	queue    []*permit // by priority, then oldest first
	permits  int       // granted and not yet released
}

// files returns the number of files with wanted ranges.
func (l *lane) files() int { return l.readers.Len() + l.later.Len() }

// A searchState tells whether the scheduler may look for a file that has space.
type searchState uint8

const (
	searchAllowed  searchState = iota
	searchPaused               // a search has just failed
	searchDeferred             // paused, and another search follows the pause
)

// A permit is the share of a window that one EnsureCached call uses.
type permit struct {
	priority chunk.Priority
	charge   int64
	granted  chan struct{}
}

func newScheduler(g chunk.Geometry, buffers int) *scheduler {
	lanes, _ := simplelru.NewLRU[laneKey, *lane](maxLanes, nil) // fails only if the size is not positive
	// Each stream needs a receive buffer, and a quarter of the arena is kept free for those.
	return &scheduler{
		geometry:  g,
		maxChunks: min(maxWindowChunks, buffers/4),
		lanes:     lanes,
		backlog:   make(map[*lane]struct{}),
	}
}

func (s *scheduler) laneFor(obj chunk.Object) *lane {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := laneKey{obj.Origin, obj.Bucket}
	l, ok := s.lanes.Get(key)
	if !ok {
		l = &lane{window: window.New(s.geometry.ChunkBytes, s.maxChunks)}
		s.lanes.Add(key, l)
	}
	return l
}

// chargeFor returns how much of a window a fetch uses while it has n bytes left to receive.
func (s *scheduler) chargeFor(n int64) int64 { return max(n, s.geometry.ChunkBytes/fetchesPerChunk) }

// submit adds span to the wanted ranges of f.
func (s *scheduler) submit(f *File, span chunk.Span, priority chunk.Priority) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.priority = min(f.priority, priority)
	f.wanted.add(span)
	s.requeue(f)
	s.dispatch()
}

// requeue puts f in the list of its lane where it belongs, if any. It must follow each change of
// f.wanted or f.priority. The caller holds s.mu.
func (s *scheduler) requeue(f *File) {
	l := f.obj.lane
	var target *list.List
	switch {
	case f.wanted.empty() || f.closed.Load():
	case f.priority == chunk.Prefetch:
		target = &l.later
	default:
		target = &l.readers
	}
	if target == f.list {
		return
	}
	if f.list != nil {
		f.list.Remove(f.entry)
	}
	f.list = target
	if target != nil {
		f.entry = target.PushBack(f)
		s.backlog[l] = struct{}{}
	}
}

// cancel removes span from the wanted ranges of f.
func (s *scheduler) cancel(f *File, span chunk.Span) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.wanted.remove(span)
	f.wanted.latest = chunk.Span{}
	s.requeue(f)
	s.dispatch()
}

// expedite is called when a read of f misses span, which lies within one chunk. If those blocks
// are wanted, it fetches them now together with the wanted blocks after them in the chunk, and
// continues prefetching from there. It reports false if there was no space to do so.
func (s *scheduler) expedite(f *File, span chunk.Span) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !f.wanted.seek(span) {
		return true
	}
	head, _ := splitChunk(s.geometry, f.wanted.front())
	blocks, _ := f.obj.prefetchSpace(false)
	head = between(span.First, head.End())
	head.Count = uint32(min(int64(head.Count), blocks))
	if head.Count > span.Count {
		s.start(f, head, chunk.Demand)
	}
	f.wanted.remove(span)
	s.requeue(f)
	return blocks > 0
}

// poll starts queued work after space was freed.
func (s *scheduler) poll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dispatch()
}

// dispatch starts as much queued work as the windows allow. The caller holds s.mu.
func (s *scheduler) dispatch() {
	for l := range s.backlog {
		if l.permits == 0 {
			s.grant(l) // even with a full window, so that readahead cannot starve a drain
		}
		for l.inFlight+s.geometry.ChunkBytes <= l.window.Bytes() {
			if l.urgent() {
				s.grant(l)
			} else if f, span := s.pick(l); f != nil {
				s.start(f, span, f.priority)
			} else if !s.grant(l) {
				break
			}
		}
		if l.files() == 0 && len(l.queue) == 0 {
			delete(s.backlog, l)
		}
	}
}

// urgent reports whether the first queued permit goes before this node's own readahead. Readers on
// many nodes may be about to wait for such a chunk.
func (l *lane) urgent() bool { return len(l.queue) > 0 && l.queue[0].priority <= chunk.Readahead }

// measurements returns the bandwidth of l in bytes per second, and its window in bytes.
func (s *scheduler) measurements(l *lane) (bandwidth float64, windowBytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return l.window.Bandwidth(), l.window.Bytes()
}

// pick returns the range to prefetch next: that of the reader with the least unread data, or else
// that of the oldest file without a reader. It returns nil if no file has space, or if that was so a
// moment ago; see pausePerFile.
func (s *scheduler) pick(l *lane) (best *File, span chunk.Span) {
	if l.search != searchAllowed {
		l.search = searchDeferred
		return nil, span
	}
	for e := l.readers.Front(); e != nil; e = e.Next() {
		f := e.Value.(*File)
		if best != nil && best.obj.unread.Load() <= f.obj.unread.Load() {
			continue
		}
		if head := s.nextRange(f); head.Count > 0 {
			best, span = f, head
		}
	}
	for e := l.later.Front(); e != nil && best == nil; {
		f := e.Value.(*File)
		e = e.Next()
		if !f.obj.disk.admits() {
			f.wanted = rangeQueue{}
			s.requeue(f)
		} else if head := s.nextRange(f); head.Count > 0 {
			best, span = f, head
		}
	}
	if best == nil && l.files() >= minPauseFiles {
		s.pause(l)
	}
	return best, span
}

// nextRange returns the blocks that a queued file may prefetch now, which may be none.
func (s *scheduler) nextRange(f *File) chunk.Span {
	o := f.obj
	if o.suspended.Load() {
		return chunk.Span{}
	}
	head, _ := splitChunk(s.geometry, f.wanted.front())
	blocks, _ := o.prefetchSpace(f.priority == chunk.Prefetch)
	if blocks < min(int64(head.Count), o.unread.Load()/2+1) {
		return chunk.Span{} // while the reader has data, wait for more space instead of sending tiny requests
	}
	head.Count = uint32(min(int64(head.Count), blocks))
	return head
}

// pause suspends the search for files with space. The caller holds s.mu.
func (s *scheduler) pause(l *lane) {
	l.search = searchPaused
	time.AfterFunc(time.Duration(l.files())*pausePerFile, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		missed := l.search == searchDeferred
		l.search = searchAllowed
		if missed {
			s.dispatch()
		}
	})
}

// start removes span from the wanted ranges of f, and references and fetches its missing blocks.
func (s *scheduler) start(f *File, span chunk.Span, priority chunk.Priority) {
	f.wanted.remove(span)
	s.requeue(f)
	o := f.obj
	req := f.request(priority)
	_, space := o.prefetchSpace(priority == chunk.Prefetch)
	o.mu.Lock()
	defer o.mu.Unlock()
	missing := o.missing(span)
	for b := range missing.All() {
		o.refUnread(b, space)
	}
	need := o.flight(missing.Base()).uncovered(missing, localLevel)
	for _, run := range need.Runs() {
		if started := o.startFetch(req, run, f); started != nil {
			started.charge = s.chargeFor(int64(run.Count) * s.geometry.BlockBytes)
			o.lane.inFlight += started.charge
		}
	}
	o.pruneFlight(missing.Base())
}

// grant grants the first queued permit, if any, and reports whether it did.
func (s *scheduler) grant(l *lane) bool {
	if len(l.queue) == 0 {
		return false
	}
	p := l.queue[0]
	l.queue = l.queue[1:]
	l.permits++
	l.inFlight += p.charge
	close(p.granted)
	return true
}

// withPermit waits until the window of l has space for n bytes and then calls work.
func (s *scheduler) withPermit(
	ctx context.Context, l *lane, priority chunk.Priority, n int64, work func() error,
) error {
	p := &permit{priority: priority, charge: s.chargeFor(n), granted: make(chan struct{})}
	s.mu.Lock()
	i := len(l.queue)
	for i > 0 && l.queue[i-1].priority > priority {
		i--
	}
	l.queue = slices.Insert(l.queue, i, p)
	s.backlog[l] = struct{}{}
	s.mu.Unlock()
	defer s.releasePermit(l, p)
	s.poll()
	select {
	case <-p.granted:
		return work()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *scheduler) releasePermit(l *lane, p *permit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.Index(l.queue, p); i >= 0 {
		l.queue = slices.Delete(l.queue, i, i+1)
	} else {
		l.permits--
		l.inFlight -= p.charge
	}
	s.dispatch()
}

// fetchStarted, blockArrived and fetchEnded are called for every fetch, including those that the
// scheduler did not start, because all of them measure the same path.
func (s *scheduler) fetchStarted(f *fetch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.stream = f.obj.lane.window.Open(time.Now())
}

func (s *scheduler) blockArrived(f *fetch, n int, route chunk.Route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := f.obj.lane
	l.window.Observe(&f.stream, time.Now(), n, route)
	charge := min(f.charge, s.chargeFor(f.charge-int64(n)))
	l.inFlight -= f.charge - charge
	f.charge = charge
	s.dispatch()
}

// fetchEnded queues the lost blocks of a prefetch again. If it failed permanently, it cancels
// the file's other ranges instead.
func (s *scheduler) fetchEnded(f *fetch, lost []chunk.Span, permanent bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.obj.lane.window.Close()
	f.obj.lane.inFlight -= f.charge
	switch {
	case f.file == nil || len(lost) == 0:
	case permanent || f.file.closed.Load():
		f.file.wanted = rangeQueue{}
		s.requeue(f.file)
	default:
		f.obj.suspended.Store(f.obj.inactive())
		f.file.wanted.pushFront(lost...)
		s.requeue(f.file)
	}
	s.dispatch()
}
