package prefetch

import (
	"context"
	"path"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/prefetch/pace"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	minLayoutFile = 16 << 20 // smaller models take too few requests to be worth parsing
	maxBacklog    = 256      // reads remembered while a layout loads

	// modelConfig is the file that transformers reads before the weights.
	modelConfig = "config.json"
)

// File is an open object in the cache. Only ReadAt may block.
type File interface {
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	Prefetch(off, n int64)
	CancelPrefetch(off, n int64)
}

// A Speculator is a [File] that reports waits and can have owners fetch ahead. The streams of any other
// file get their whole lookahead through Prefetch.
type Speculator interface {
	// FetchAhead has the owners of a range load it, and returns once they have started. It may be called
	// after the file was closed.
	FetchAhead(ctx context.Context, off, n int64, priority chunk.Priority) error
	Conditions() chunk.Conditions
	// OnOriginWait sets the function to call after a read has waited for the origin's block at off.
	OnOriginWait(func(off int64, since time.Time))
}

// A completeFile is a [File] that knows, without blocking, whether this node holds all of it.
type completeFile interface {
	IsComplete() bool
}

// A Reader prefetches for one open file. It is safe for concurrent use.
type Reader struct {
	group      *Group
	name       string
	kind       kind
	file       File
	speculator Speculator // nil if file is not one
	hints      hintQueue  // guarded by Group.mu

	mu        sync.Mutex
	mode      Mode
	detector  detector
	meter     pace.Meter
	overrun   int64    // latest value for Group.OnOverrun
	progress  Progress // reported so far
	closed    bool
	waited    bool
	withheld  account         // waits while the reader may be selecting columns
	expected  bool            // the ranks of a job are about to load the file, but maybe not on this node
	carried   int64           // see seriesHistory; as of the first read
	paid      int64           // part of detector.total that the meter and the objectHistory know
	ctx       context.Context // of hints; nil before the first
	stopHints context.CancelFunc

	stopLoad  func() // cancels and awaits the layout load; nil if none was started
	loading   bool
	backlog   []span     // reads seen while loading
	predictor *predictor // nil without a layout
	reserved  int64      // part of Group.Layouts; owned by the load until it ends
}

// Progress reports milestones of a reader. Each is reported at most once.
type Progress struct {
	Consumed   bool // the reader has read most of the file, or of the files before it
	Sequential bool // the reader is streaming
}

// Open returns a Reader for the file with the given key and size in bytes. The caller must close the
// Reader before the file.
func (g *Group) Open(name string, size int64, file File) *Reader {
	r := &Reader{group: g, name: name, kind: kindOf(name), file: file, mode: g.Mode(), detector: detector{size: size}}
	r.speculator, _ = file.(Speculator)
	if r.speculator != nil {
		r.speculator.OnOriginWait(r.recordWait)
	}
	if path.Base(name) == modelConfig {
		g.mu.Lock()
		defer g.mu.Unlock()
		historyOf[modelHistory](g, scopeModel, path.Dir(name), time.Now()).configRead = time.Now()
	}
	return r
}

// LoadsModel reports whether the file holds weights that are about to be loaded in full, and if so
// switches the Reader to [Whole]. In auto mode the signs are that the model's configuration was read,
// and that the preceding file was read in full. Call it before the first read.
func (r *Reader) LoadsModel() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	g := r.group
	now := time.Now()
	if !r.kind.isWeights() || !r.speculates() {
		return false
	}
	owned := r.conditions().Owned
	g.mu.Lock()
	configRead := historyOf[modelHistory](g, scopeModel, path.Dir(r.name), now).configRead
	carried := r.series(now).carried
	g.mu.Unlock()
	configured := now.Sub(configRead) < historyTTL
	// A rank that needs only slices reads the configuration too, so one sign suffices only on the owner.
	// After two whole files, a wrong guess adds at most half to what this node receives.
	switch {
	case configured && carried > 0, owned && (configured || carried > 0), carried >= 2*r.detector.size:
		r.mode = Whole
	case configured && r.mode != Whole:
		r.expected = true
	}
	if r.mode == Whole && g.OnWait != nil {
		g.OnWait(r.name, priceOf(r.detector.size), g.Bytes) // the other shards will be needed too
	}
	return r.mode == Whole
}

// FollowsWholeFile reports whether the preceding files of the series were read in full. They must have
// half of this file's size, because small arrays are loaded where a large one beside them is sampled.
func (r *Reader) FollowsWholeFile() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	return r.series(time.Now()).carried > r.detector.size/2
}

// speculates reports whether the mode allows fetching what the reader may never use.
func (r *Reader) speculates() bool { return (r.mode == Auto || r.mode == Whole) && r.group.Bytes > 0 }

func (r *Reader) conditions() chunk.Conditions {
	if r.speculator == nil {
		return chunk.Conditions{Horizon: time.Second, RequestBytes: stepBytes, Requests: 1, Owned: true}
	}
	return r.speculator.Conditions()
}

// series and object return the file's histories. Group.mu must be held.
func (r *Reader) series(now time.Time) *seriesHistory {
	return historyOf[seriesHistory](r.group, scopeSeries, seriesOf(r.name), now)
}

func (r *Reader) object(now time.Time) *objectHistory {
	return historyOf[objectHistory](r.group, scopeObject, r.name, now)
}

// Read records a read of n bytes at off. Call it before serving the read, so that the cache can
// merge it with the prefetch.
func (r *Reader) Read(off, n int64) Progress {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := &r.detector
	if r.closed || r.mode == Random || r.group.Bytes <= 0 {
		return Progress{}
	}
	if d.clock == 0 {
		r.begin(off, n)
	}
	s := d.read(off, n)
	if r.stopLoad == nil && r.needsLayout() {
		r.file.CancelPrefetch(0, d.size) // the reader is not copying the file after all
		r.startLoad()
	}
	switch {
	case r.loading && len(r.backlog) < maxBacklog:
		r.backlog = append(r.backlog, span{off: off, n: n})
	case r.predictor != nil:
		r.predictor.read(span{off: off, n: n}, r.group.share())
		r.chargeWithheld(off)
	}
	if s == nil {
		return Progress{}
	}
	switch {
	case d.size <= streamBytes:
	case r.isComplete():
		r.continueUnpaced()
	case s.next >= s.due && (s.reads > 1 || s.fromStart()):
		r.extend(s, off)
	}
	if d.seeked {
		r.continueUnpaced()
	}
	return r.report(s)
}

// isComplete reports whether there is nothing to fetch. Reads then take none of the shared locks.
func (r *Reader) isComplete() bool {
	file, ok := r.file.(completeFile)
	return ok && file.IsComplete()
}

// begin handles the first read.
func (r *Reader) begin(off, n int64) {
	size := r.detector.size
	if size <= streamBytes && n < size || r.mode == Whole {
		r.submit(span{off: off, n: size - off})
		r.submit(span{n: off})
	}
	if size <= streamBytes || !r.speculates() {
		return
	}
	if off == 0 {
		r.group.ExpectStream(r.name, size, r.file)
	}
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	series := r.series(time.Now())
	r.carried = series.carried
	if r.carried > 0 {
		r.meter = series.meter
	}
}

// mostlyRead reports whether the descriptor has read three quarters of the file.
func (r *Reader) mostlyRead() bool { return r.detector.total >= r.detector.size-r.detector.size/4 }

// report returns the milestones that a read of s has reached.
func (r *Reader) report(s *stream) (news Progress) {
	streaming := s.run >= streamBytes
	news.Sequential = streaming && !r.progress.Sequential
	news.Consumed = !r.progress.Consumed && (r.mostlyRead() || streaming && s.fromStart() && r.carried > 0)
	if news.Sequential {
		r.progress.Sequential = true
		r.group.streams.Add(1)
	}
	if !r.speculates() {
		return Progress{}
	}
	if news.Consumed {
		r.progress.Consumed = true
		r.carry(r.carried + r.detector.size)
	}
	return news
}

// carry sets the evidence that the next file of the series starts with.
func (r *Reader) carry(bytes int64) {
	if r.detector.size <= streamBytes {
		return
	}
	r.group.mu.Lock()
	defer r.group.mu.Unlock()
	r.series(time.Now()).carried = min(bytes, speculationShare*r.group.Bytes)
}

// recordWait charges a wait to the file's meter, object and directory trees.
func (r *Reader) recordWait(off int64, since time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed || !r.speculates() {
		return
	}
	w := wait{start: since, end: time.Now(), cause: r.detector.blame(off)}
	c := r.conditions()
	r.meter.Wait(w.start, w.end, c)
	if r.gainsFromDownload(c) {
		r.charge(w, off, c)
	} else if r.selectsColumns() && !c.Full {
		r.withheld.charge(w)
	}
	r.waited = true
}

// chargeWithheld charges the waits of a query once it has turned out to read the whole table.
func (r *Reader) chargeWithheld(off int64) {
	if r.withheld.waited == 0 || r.selectsColumns() {
		return
	}
	end := r.withheld.until
	r.charge(wait{start: end.Add(-r.withheld.waited), end: end, cause: causeSeek}, off, r.conditions())
	r.withheld = account{}
}

// charge lets a wait for the block at off pay for downloads.
func (r *Reader) charge(w wait, off int64, c chunk.Conditions) {
	g, size := r.group, r.detector.size
	bandwidth := c.Bandwidth
	newFile := !r.waited
	if c.Full {
		w.cause = causeRate
	}
	if g.OnWait != nil && !c.Full && r.detector.total >= min(size, streamBytes) {
		g.OnWait(r.name, priceOf(size), worth(w.end.Sub(w.start), bandwidth))
	}
	if r.expected && off >= headerLimit {
		r.loadAtOwners(w.end)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if size > streamBytes {
		o := r.object(w.end)
		newFile = o.until.IsZero()
		g.hint(g.context(), &o.hints, r.speculator, g.chargeObject(o, size, w, bandwidth), chunk.Bulk)
	}
	if g.Bucket != nil {
		g.chargeTrees(r.name, size, newFile, w, bandwidth)
	}
}

// gainsFromDownload reports whether the reader's waits should pay for downloads of more than it has asked for.
func (r *Reader) gainsFromDownload(c chunk.Conditions) bool {
	d := &r.detector
	switch {
	case d.size <= streamBytes:
		return true
	case r.selectsColumns():
		return false
	case !d.seeked: // its own lookahead serves a stream, unless that is idle between files
		return !c.Full && r.meter.Starved() && (r.kind != kindShard || r.carried > 0)
	}
	return true
}

// loadAtOwners has the owners load the file and the model's following shards. r.mu must be held.
func (r *Reader) loadAtOwners(now time.Time) {
	g, size := r.group, r.detector.size
	r.expected = false
	if !g.fits(size) {
		return
	}
	if g.OnWait != nil {
		g.OnWait(r.name, priceOf(size), g.Bytes)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	o := r.object(now)
	g.hint(g.context(), &o.hints, r.speculator, span{off: o.bought, n: size - o.bought}, chunk.Prefetch)
	o.bought = size
}

// Close releases the Reader's resources. It must be called exactly once.
func (r *Reader) Close() {
	r.mu.Lock()
	r.closed = true
	// Some libraries read the header through a descriptor of its own.
	onlyHeader := r.kind.hasLayout() && r.detector.total < streamBytes
	if r.carried > 0 && !r.mostlyRead() && !onlyHeader {
		r.carry(0)
	}
	r.mu.Unlock()
	if r.overrun > 0 {
		r.group.OnOverrun(r.name, 0)
	}
	if r.stopHints != nil {
		r.stopHints()
	}
	if r.stopLoad != nil {
		r.stopLoad()
		r.group.Layouts.Release(r.reserved)
	}
	if r.progress.Sequential {
		r.group.streams.Add(-1)
	}
}

func (r *Reader) submit(s span) {
	if s.n > 0 {
		r.file.Prefetch(s.off, s.n)
	}
}

// needsLayout reports whether the file has a known layout and is being read selectively.
func (r *Reader) needsLayout() bool {
	d := &r.detector
	worthwhile := r.kind == kindParquet && d.size > streamBytes || r.kind.hasLayout() && d.size >= minLayoutFile
	return worthwhile && r.mode != Whole && (r.mode == Partial || d.seeked)
}

// startLoad parses the layout in the background, so that no read waits for it. It must read the
// metadata itself, because the application often does so through another descriptor. If loading
// fails, stream detection continues alone. r.mu must be held.
func (r *Reader) startLoad() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	kind := r.kind
	size := r.detector.size
	r.loading = true
	r.stopLoad = func() {
		cancel()
		<-done
	}
	go func() {
		defer close(done)
		extents := loadLayout(kind, size, func(off, n int64) []byte {
			if !r.reserve(n * parseOverhead) {
				return nil
			}
			p := make([]byte, n)
			if got, _ := r.file.ReadAt(ctx, p, off); got < len(p) {
				return nil
			}
			return p
		})
		var p *predictor
		if r.reserve(int64(len(extents))*extentBytes) && len(extents) > 0 {
			p = newPredictor(extents, kind == kindParquet, r.mode == Auto, r.submit)
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		if p != nil && !r.closed {
			for _, s := range r.backlog {
				p.read(s, r.group.share())
			}
		}
		r.predictor = p
		r.loading = false
		r.backlog = nil
	}()
}

// reserve sets the Reader's layout memory to n bytes. If that does not fit, it sets it to zero and
// returns false.
func (r *Reader) reserve(n int64) bool {
	r.group.Layouts.Release(r.reserved)
	r.reserved = 0
	ok := r.group.Layouts.Charge(n)
	if ok {
		r.reserved = n
	}
	return ok
}
