package prefetch

import (
	"context"

	"github.com/shardwell/shardwell/base/budget"
)

// maxBacklog bounds the reads that are remembered while a layout loads.
const maxBacklog = 256

// A layout follows a reader through the tensors or columns of a file. The zero value knows of none.
type layout struct {
	loading   bool
	backlog   []span     // reads seen while loading
	predictor *predictor // nil unless the file's metadata was parsed
}

// needsLayout reports whether to parse the file's tensors or columns. A model of under two chunks takes too few
// requests for that.
func (r *reading) needsLayout() bool {
	return r.isSelective() && (r.kind == kindParquet || (r.kind == kindSafetensors && r.size >= 2*stepBytes))
}

// read records a read and returns the ranges that it predicts; see [predictor.read].
func (l *layout) read(s span, limit int64) []span {
	if l.predictor != nil {
		return l.predictor.read(s, limit)
	}
	if l.loading && len(l.backlog) < maxBacklog {
		l.backlog = append(l.backlog, s)
	}
	return nil
}

// clip limits the local part of l to the tensor or column chunk that the stream is reading.
func (p position) clip(l lookahead) lookahead {
	switch {
	case p.layout.loading:
		l.local = span{}
	case p.layout.predictor != nil:
		l.local = p.layout.predictor.clip(between(p.stream.next, l.local.end()))
	}
	return l
}

// clipUnlessOwned is like clip, except on the owner, which fetches ahead for all ranks.
func (p position) clipUnlessOwned(l lookahead) lookahead {
	if p.path.Owned && p.speculates() {
		return l
	}
	return p.clip(l)
}

// A layoutLoad reads and parses a file's metadata, and holds the memory of the result.
type layoutLoad struct {
	cancel   context.CancelFunc
	done     chan struct{}
	memory   *budget.Account
	reserved int64 // owned by the load until it is done
}

// startLoad parses the layout in the background, so that no read waits for it. It must read the
// metadata itself, because the application often does so through another descriptor. If loading
// fails, stream detection continues alone. r.mu must be held.
func (r *Reader) startLoad() {
	ctx, cancel := context.WithCancel(context.Background())
	r.load = &layoutLoad{cancel: cancel, done: make(chan struct{}), memory: r.group.Layouts}
	r.layout.loading = true
	go func() {
		defer close(r.load.done)
		p := r.load.parse(ctx, r.file, r.kind, r.size, r.mode == Auto)
		r.mu.Lock()
		defer r.mu.Unlock()
		backlog := r.layout.backlog
		r.layout = layout{predictor: p}
		if r.closed {
			return
		}
		for _, s := range backlog {
			r.submit(r.layout.read(s, r.group.share())...)
		}
	}()
}

// parse returns nil if the metadata is unreadable, invalid or too large for the budget.
func (l *layoutLoad) parse(ctx context.Context, file File, k kind, size int64, allowLazy bool) *predictor {
	extents := loadLayout(k, size, func(off, n int64) []byte {
		if !l.reserve(n * parseOverhead) {
			return nil
		}
		p := make([]byte, n)
		if got, _ := file.ReadAt(ctx, p, off); got < len(p) {
			return nil
		}
		return p
	})
	if !l.reserve(int64(len(extents))*extentBytes) || len(extents) == 0 {
		return nil
	}
	return newPredictor(extents, k == kindParquet, allowLazy)
}

// reserve sets the memory to n bytes. If that does not fit, it sets it to zero and returns false.
func (l *layoutLoad) reserve(n int64) bool {
	l.memory.Release(l.reserved)
	l.reserved = 0
	ok := l.memory.Charge(n)
	if ok {
		l.reserved = n
	}
	return ok
}

// stop ends the load and releases its memory.
func (l *layoutLoad) stop() {
	l.cancel()
	<-l.done
	l.memory.Release(l.reserved)
}
