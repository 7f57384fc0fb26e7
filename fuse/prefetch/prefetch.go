// Package prefetch predicts which bytes and files an application will read next.
//
// A [Reader] observes the reads of one open file and submits byte ranges to the cache. It detects
// sequential streams in any file. For safetensors and Parquet files it also parses the layout, so
// that a reader of some tensors or columns does not fetch the others. [Plan] and [Sequence]
// predict the next files. The cache schedules and deduplicates the fetches.
package prefetch

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore/budget"
)

// Mode selects a mount's prefetch strategy.
type Mode uint8

// Prefetch modes.
const (
	Auto    Mode = iota // infer the access pattern
	Whole               // fetch the whole file on its first read
	Partial             // like Auto, but never assume that a whole file or model will be read
	Random              // fetch only what is read
)

// ModeNames holds the name of each Mode.
var ModeNames = []string{"auto", "whole", "partial", "random"}

// ParseMode returns the mode with the given lower-case name. The error for an unknown name lists
// the valid ones.
func ParseMode(name string) (Mode, error) {
	if i := slices.Index(ModeNames, name); i >= 0 {
		return Mode(i), nil
	}
	return 0, fmt.Errorf("%q is not one of %s", name, strings.Join(ModeNames, ", "))
}

// Kernel readahead sizes in bytes.
const (
	randomReadahead    = 16 << 10
	partialReadahead   = 64 << 10
	selectiveReadahead = 128 << 10 // the kernel's default
	defaultReadahead   = 256 << 10 // one cache block
	streamReadahead    = 1 << 20   // the largest FUSE request
)

// KernelReadahead returns the kernel readahead size, in bytes, for the named file. cached reports
// whether the node holds all of the file.
//
// A larger size means fewer requests and less CPU per byte. However, the kernel reads this much
// around every page fault and up to four times as much past the end of a run. Those requests look
// like any other, so they must be fetched.
func (m Mode) KernelReadahead(name string, cached bool) int64 {
	switch k := kindOfName(name); {
	case m == Random:
		return randomReadahead
	case m == Partial:
		return partialReadahead
	case m == Whole || cached || k.inOrder():
		return streamReadahead
	case k.hasLayout() || k == kindArray:
		return selectiveReadahead
	}
	return defaultReadahead
}

// ExactReads reports whether reads of the named file should bypass the page cache until the node
// holds the file. Parquet readers request exactly the column chunks that they need. Recent kernels
// extend such large reads by up to 2 MiB, whatever the readahead size.
func (m Mode) ExactReads(name string) bool { return m != Whole && kindOfName(name) == kindParquet }

const (
	minStreamBytes = 16 << 20 // window of a stream, however many share Group.Bytes
	minLayoutFile  = 16 << 20 // smaller files take too few requests to be worth parsing
	maxBacklog     = 256      // reads remembered while a layout loads
)

// File is an open object in the cache. Only ReadAt may block.
type File interface {
	ReadAt(ctx context.Context, p []byte, off int64) (int, error)
	Prefetch(off, n int64)
	CancelPrefetch(off, n int64)
}

// A Group holds the settings and limits shared by the readers of one mount.
type Group struct {
	Bytes   int64           // total lookahead, divided among sequential readers
	Layouts *budget.Account // memory for parsed layouts

	mode    atomic.Uint32
	streams atomic.Int64
}

// Mode returns the mode of new readers, initially Auto.
func (g *Group) Mode() Mode { return Mode(g.mode.Load()) }

// SetMode sets the mode of the readers that are opened later.
func (g *Group) SetMode(m Mode) { g.mode.Store(uint32(m)) }

// window returns one reader's share of the lookahead.
func (g *Group) window() int64 {
	return min(g.Bytes, max(minStreamBytes, g.Bytes/max(1, g.streams.Load())))
}

// A Reader prefetches for one open file. It is safe for concurrent use.
type Reader struct {
	group *Group
	mode  Mode
	file  File

	mu        sync.Mutex
	detector  detector
	progress  Progress // reported so far
	closed    bool
	stopLoad  func() // cancels and awaits the layout load; nil if none was started
	loading   bool
	backlog   []span     // reads seen while loading
	predictor *predictor // nil without a layout

	reserved int64 // part of Group.Layouts; owned by the load until it ends
}

// Progress reports milestones of a reader. Each is reported at most once.
type Progress struct {
	Consumed   bool // the reader read a run of 1 MiB or the whole file, not just a header
	Sequential bool // the reader is streaming through the file
}

// Open returns a Reader for a file of size bytes. The name suggests its format. The caller must
// close the Reader before the file.
func (g *Group) Open(name string, size int64, file File) *Reader {
	r := &Reader{group: g, mode: g.Mode(), file: file, detector: newDetector(name, size)}
	r.detector.partialOnly = r.mode == Partial
	return r
}

// Read records a read of n bytes at off. Call it before serving the read, so that the cache can
// merge it with the prefetch.
func (r *Reader) Read(off, n int64) Progress {
	r.mu.Lock()
	defer r.mu.Unlock()
	d, mode := &r.detector, r.mode
	if r.closed || mode == Random || r.group.Bytes <= 0 {
		return Progress{}
	}
	if mode == Whole && d.clock == 0 {
		r.submit(span{off: off, n: d.size - off})
		r.submit(span{n: off})
	}
	next := d.read(off, n, r.group.window())
	if r.stopLoad == nil && r.needsLayout() {
		r.file.CancelPrefetch(0, d.size) // the reader is not copying the file after all
		r.startLoad()
	}
	switch {
	case r.loading:
		if len(r.backlog) < maxBacklog {
			r.backlog = append(r.backlog, span{off: off, n: n})
		}
		return Progress{}
	case r.predictor != nil:
		r.predictor.read(span{off: off, n: n}, r.group.window())
		r.submit(r.predictor.clip(next))
		return Progress{} // selective reads do not imply that other files will be read in full
	}
	r.submit(next)
	news := Progress{d.consumed && !r.progress.Consumed, next.sequential && !r.progress.Sequential}
	r.progress = Progress{d.consumed, next.sequential || r.progress.Sequential}
	if news.Sequential {
		r.group.streams.Add(1)
	}
	if mode == Partial {
		return Progress{}
	}
	return news
}

// Inspect examines the result of a read. The first and last bytes of a file reveal its format and
// the size of its header or footer.
func (r *Reader) Inspect(off int64, data []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed && r.mode != Random {
		r.submit(r.detector.inspect(off, data, r.group.window()))
	}
}

// Close releases the Reader's resources. It must be called exactly once.
func (r *Reader) Close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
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
	return d.kind.hasLayout() && d.size >= minLayoutFile &&
		r.mode != Whole && (d.partialOnly || d.seeked)
}

// startLoad parses the layout in the background, so that no read waits for it. It must read the
// metadata itself, because the application often does so through another descriptor. If loading
// fails, stream detection continues alone. r.mu must be held.
func (r *Reader) startLoad() {
	ctx, cancel := context.WithCancel(context.Background())
	done, kind, size := make(chan struct{}), r.detector.kind, r.detector.size
	r.loading, r.stopLoad = true, func() { cancel(); <-done }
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
				p.read(s, r.group.window())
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
