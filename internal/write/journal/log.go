package journal

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// MaxTick is the most that one update advances the clock. Without the limit, the first update
	// of an idle journal would expire the changes that are in progress.
	MaxTick = 10 * time.Second
	// loadAttempts covers servers that return a torn or missing object while it is being replaced.
	loadAttempts = 4
)

var (
	// ErrMissing reports that a volume has no journal.
	ErrMissing = errors.New("the journal does not exist: mount the volume again")
	// ErrContended reports that the journal changed during an update. If a response was lost, the
	// update may have taken effect.
	ErrContended = errors.New("the journal was updated concurrently")
	// ErrStuck reports that the first pending operation is failing.
	ErrStuck = errors.New("the upload is stuck")
)

// A Log reads and updates the journal of one volume. It is safe for concurrent use.
type Log struct {
	cfg     Config
	writing chan struct{} // held during an update

	mu    sync.Mutex
	queue []*update
}

// A Cache holds the last state that any [Log] of one volume has seen. The zero value is empty.
type Cache struct {
	mu     sync.Mutex
	latest snapshot
}

type snapshot struct {
	state   *State
	version string
	since   time.Time // when this node first saw the version
}

type update struct {
	change func(*State) error
	done   chan struct{}
	state  *State
	err    error
}

// Config identifies a journal.
type Config struct {
	Prefix string          // of the volume's keys
	Volume string          // binds signatures to one volume
	Keys   func() [][]byte // the first one signs, and all verify; may be nil
	Cache  *Cache          // may be nil
	Open   func() (objstore.Register, error)
	// Observe is called with each new state, not necessarily in order. Its error fails the read.
	Observe func(*State) error
}

// NewLog returns a log. It sends no requests.
func NewLog(cfg Config) *Log {
	cfg.Cache = cmp.Or(cfg.Cache, new(Cache))
	return &Log{cfg: cfg, writing: make(chan struct{}, 1)}
}

// Cached returns the last state that l has seen, or nil.
func (l *Log) Cached() *State { return l.cached().state }

func (l *Log) cached() snapshot {
	c := l.cfg.Cache
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.latest
}

func (l *Log) remember(s *State, version string) {
	c := l.cfg.Cache
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.latest.state; old == nil || s.Epoch != old.Epoch || s.Revision >= old.Revision {
		c.latest = snapshot{s, version, time.Now()}
	}
}

// Read returns a state that includes every update that finished before the call.
func (l *Log) Read(ctx context.Context) (*State, error) {
	r, err := l.cfg.Open()
	if err != nil {
		return nil, err
	}
	key := l.cfg.Prefix + objstore.JournalName
	for attempt := 1; ; attempt++ {
		known := l.cached()
		data, version, err := r.Load(ctx, key, known.version, maxBytes)
		var s *State
		switch latest := l.cached(); {
		case errors.Is(err, objstore.ErrNotExist):
			err = ErrMissing
		case err != nil:
			return nil, err
		case version == known.version:
			return known.state, nil
		case version == latest.version: // concurrent reads share one decoded copy
			return latest.state, nil
		default:
			if s, err = Decode(data, l.cfg); err == nil {
				if err = l.cfg.Observe(s); err == nil {
					l.remember(s, version)
				}
				return s, err
			}
		}
		if attempt == loadAttempts {
			return nil, fmt.Errorf("read %s: %w", key, err)
		}
	}
}

// Create returns the state of the volume at prefix, whose journal it creates if necessary.
func Create(ctx context.Context, r objstore.Register, prefix string) (*State, error) {
	l := unsignedLog(r, prefix)
	if s, err := l.Read(ctx); !errors.Is(err, ErrMissing) {
		return s, err
	}
	// The clock starts at the current time, so that the deadlines of a deleted journal expire.
	s := &State{Epoch: rand.Text(), Clock: time.Duration(time.Now().UnixNano())}
	if err := l.swap(ctx, s, ""); err != nil && !errors.Is(err, ErrContended) {
		return nil, err
	}
	return l.Read(ctx)
}

func (l *Log) swap(ctx context.Context, s *State, previous string) error {
	r, err := l.cfg.Open()
	if err != nil {
		return err
	}
	data := s.Encode(l.cfg)
	if len(data) > maxBytes {
		return ErrFull
	}
	version, err := r.Swap(ctx, l.cfg.Prefix+objstore.JournalName, data, previous)
	if errors.Is(err, objstore.ErrChanged) {
		return ErrContended
	} else if err == nil {
		_ = l.cfg.Observe(s) // the update is durable regardless
		l.remember(s, version)
	}
	return err
}

// Update applies change to the last state that l has seen, and stores and returns the result.
// Concurrent calls share one write. If change fails, it must not modify the state. After
// [ErrContended], the caller should call Read and try again.
func (l *Log) Update(ctx context.Context, change func(*State) error) (*State, error) {
	u := &update{change: change, done: make(chan struct{})}
	l.mu.Lock()
	l.queue = append(l.queue, u)
	l.mu.Unlock()
	select {
	case <-u.done:
	case l.writing <- struct{}{}:
		l.mu.Lock()
		batch := l.queue
		l.queue = nil
		l.mu.Unlock()
		l.write(ctx, batch)
		<-l.writing
	}
	return u.state, u.err
}

func (l *Log) write(ctx context.Context, batch []*update) {
	var next State
	err := ErrContended
	if base := l.cached(); base.state != nil {
		next = *base.state
		next.Ops = slices.Clone(next.Ops)
		next.Revision++
		next.Clock += min(time.Since(base.since), MaxTick)
		changed := false
		for _, u := range batch {
			u.err = u.change(&next)
			changed = changed || u.err == nil
		}
		if err = nil; changed {
			next.compact()
			next.Authentic = next.Authentic || len(next.Ops) == 0
			err = l.swap(ctx, &next, base.version)
		}
	}
	if err != nil && ctx.Err() != nil {
		err = ErrContended // the other callers have their own contexts
	}
	for _, u := range batch {
		if u.state = &next; err != nil {
			u.err = err
		}
		close(u.done)
	}
}

// PollInterval returns the time between reads for a node that follows s. It grows with the
// journal, which in turn grows with the number of nodes that read it.
func (s *State) PollInterval() time.Duration {
	return min(250*time.Millisecond+time.Duration(len(s.Ops))*time.Millisecond, MaxTick)
}

// Await waits until all operations of target are applied. It returns [ErrStuck] with the cause if
// one is failing, and [ErrDiscarded] if they were discarded.
func (l *Log) Await(ctx context.Context, target *State) (err error) {
	for s, delay := target, 10*time.Millisecond; err == nil; s, err = l.Read(ctx) {
		switch {
		case s.Epoch != target.Epoch:
			return ErrDiscarded
		case s.Head() >= target.End():
			return nil
		case s.Error != "":
			return fmt.Errorf("%w: %s", ErrStuck, s.Error)
		}
		select {
		case <-time.After(delay):
			delay = min(2*delay, s.PollInterval())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return err
}

func unsignedLog(r objstore.Register, prefix string) *Log {
	return NewLog(Config{Prefix: prefix,
		Open: func() (objstore.Register, error) { return r, nil }, Observe: func(*State) error { return nil }})
}

// Peek returns the state of the volume at prefix, which is empty if it has no journal.
func Peek(ctx context.Context, r objstore.Register, prefix string) (*State, error) {
	s, err := unsignedLog(r, prefix).Read(ctx)
	if errors.Is(err, ErrMissing) {
		return new(State), nil
	}
	return s, err
}

// Wait waits until the origin has every change to the volume at prefix that was acknowledged
// before the call. It needs only read access, and returns the errors of [Log.Await].
func Wait(ctx context.Context, r objstore.Register, prefix string) error {
	s, err := Peek(ctx, r, prefix)
	if err != nil {
		return err
	}
	return unsignedLog(r, prefix).Await(ctx, s)
}

// Retire is like [Wait] for a volume that is about to be deleted. It also gives the nodes time to
// read the final state, without which they would keep their copies.
func Retire(ctx context.Context, r objstore.Register, prefix string) error {
	s, err := Peek(ctx, r, prefix)
	if err == nil {
		err = unsignedLog(r, prefix).Await(ctx, s)
	}
	if err != nil || len(s.Ops) == 0 {
		return err
	}
	select {
	case <-time.After(time.Second + s.PollInterval()):
	case <-ctx.Done():
	}
	return ctx.Err()
}
