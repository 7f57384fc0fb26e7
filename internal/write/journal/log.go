package journal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// MaxTick limits how far one update advances [State.Clock]. Without the limit, the clock would jump after an idle
	// period, and the changes in progress would miss their deadlines.
	MaxTick = 10 * time.Second
	// ReadLease is how long a node may answer queries from its cached state. The lease starts when the node sends the
	// request that reads or writes the state. A node gets no lease while another node is the leader. A longer lease
	// saves requests for busy readers, but delays the first change to an idle journal.
	ReadLease = 500 * time.Millisecond
	// leaseWait is how long a writer waits for the read leases of other nodes, whose clocks may be slower.
	leaseWait = ReadLease + ReadLease/10
	// loadAttempts covers servers that return a torn or missing object while it is being replaced.
	loadAttempts = 4
	// refusalTimeout is how long an origin may report conflicts while the journal does not change. A
	// directory origin does so while another writer holds its lock.
	refusalTimeout = 30 * time.Second
)

// ErrContended reports that the journal changed during an update. If a response was lost, the
// update may have taken effect.
var ErrContended = errors.New("the journal was updated concurrently")

// ErrRefused reports that the origin keeps rejecting updates as conflicts although there are none.
var ErrRefused = errors.New("the origin rejects conditional writes of the current version of the journal: " +
	"mount again to repeat the test of its conditions")

// Config identifies a journal.
type Config struct {
	Prefix   string          // the mounted prefix, with which all keys start
	PrefixID string          // binds signatures to one bucket and prefix
	Node     string          // ID of this node
	Keys     func() [][]byte // HMAC keys: the first signs, and any may verify; may be nil
	Cache    *Cache          // may be nil
	Open     func() (objstore.Register, error)
	// Observe is called with each new state, not necessarily in order. If it fails during a read, the read fails.
	Observe func(*State) error
}

// A Log reads and updates one journal with one set of credentials. It is safe for concurrent use.
type Log struct {
	cfg     Config
	reading chan struct{} // held during a load
	writing chan struct{} // held during an update

	mu       sync.Mutex
	queue    []*update
	leaseEnd time.Time
	loads    uint64 // number of loads that have started
	finished uint64 // number of the last load that has finished
	loadErr  error  // of that load

	conflictVersion string    // the last version that l has failed to replace
	conflictSince   time.Time // of the first such failure
}

// A Cache holds the last state that any [Log] of one journal has seen. The zero value is empty.
type Cache struct {
	mu     sync.Mutex
	latest snapshot
	newest Status // also from the views of other nodes
}

type snapshot struct {
	state     *State
	version   string
	seen      time.Time // when this node first saw the version
	visibleAt time.Time // when all read leases on earlier states have ended
	index     func() *index
}

type update struct {
	ctx    context.Context
	change func(*State) error
	done   chan struct{}
	state  *State
	err    error
}

// NewLog returns a log. It sends no requests.
func NewLog(cfg Config) *Log {
	cfg.Cache = cmp.Or(cfg.Cache, new(Cache))
	return &Log{cfg: cfg, reading: make(chan struct{}, 1), writing: make(chan struct{}, 1)}
}

// Note records a status that another node has reported. If a later read finds an older revision, the [Log] knows that
// the journal was restored from a backup.
func (c *Cache) Note(s Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.Supersedes(c.newest) {
		c.newest = s
	}
}

func (c *Cache) get() (latest snapshot, newest Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.latest, c.newest
}

func (c *Cache) put(s *State, version string, visibleAt time.Time) {
	c.Note(s.Status())
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.latest.state
	if old == nil || s.Generation != old.Generation || s.Revision >= old.Revision {
		c.latest = snapshot{s, version, time.Now(), visibleAt, sync.OnceValue(func() *index { return newIndex(s) })}
	}
}

// Cached returns the last state that l has seen, or nil.
func (l *Log) Cached() *State { return l.cached().state }

func (l *Log) cached() snapshot {
	latest, _ := l.cfg.Cache.get()
	return latest
}

// Read returns a state that includes every update that finished before the call. Concurrent calls
// share requests to the origin. The error matches [ErrUnusable] if the journal is missing or
// damaged, and is otherwise that of the origin or ctx.
func (l *Log) Read(ctx context.Context) (*State, error) {
	if err := l.refresh(ctx, func() bool { return false }); err != nil {
		return nil, err
	}
	return l.Cached(), nil
}

// View answers q from a state that includes every change that was acknowledged before the call. While l holds a
// [ReadLease], View sends no request to the origin. The error matches [ErrUnusable] if the journal is missing or
// damaged. Other errors come from the origin or ctx.
func (l *Log) View(ctx context.Context, q Query) (*View, error) {
	called := time.Now()
	leased := func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.leaseEnd.After(called)
	}
	if err := l.refresh(ctx, leased); err != nil {
		return nil, err
	}
	latest := l.cached()
	v := latest.index().view(q)
	v.Delay = max(0, time.Until(latest.visibleAt))
	return v, nil
}

// AwaitVisible waits until all nodes can see the updates made through l, that is, until their read leases have expired.
// Call it before acknowledging a change. The leader has to wait only if another node has recently updated the journal.
// AwaitVisible fails only if ctx is done.
func (l *Log) AwaitVisible(ctx context.Context) error {
	return backoff.Sleep(ctx, time.Until(l.cached().visibleAt))
}

// refresh loads the journal, or shares the result of a concurrent load that started after this call. It returns nil
// without loading if leased returns true.
func (l *Log) refresh(ctx context.Context, leased func() bool) error {
	if leased() {
		return nil
	}
	l.mu.Lock()
	earlier := l.loads
	l.mu.Unlock()
	select {
	case l.reading <- struct{}{}:
		defer func() { <-l.reading }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if leased() {
		return nil
	}
	l.mu.Lock()
	if l.finished > earlier {
		defer l.mu.Unlock()
		return l.loadErr
	}
	l.loads++
	l.mu.Unlock()

	err := l.load(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	if ctx.Err() == nil { // the other callers have their own contexts
		l.finished = l.loads
		l.loadErr = err
	}
	if errors.Is(err, ErrUnusable) {
		l.leaseEnd = time.Time{}
	}
	return err
}

// load brings the cache up to date.
func (l *Log) load(ctx context.Context) (err error) {
	for range loadAttempts {
		err = l.loadOnce(ctx)
		if !errors.Is(err, ErrUnusable) && !errors.Is(err, ErrContended) {
			return err
		}
	}
	return fmt.Errorf("%s: %w", l.key(), err)
}

func (l *Log) key() string { return l.cfg.Prefix + objstore.JournalName }

func (l *Log) loadOnce(ctx context.Context) error {
	r, err := l.cfg.Open()
	if err != nil {
		return err
	}
	start := time.Now()
	known, newest := l.cfg.Cache.get()
	data, version, err := r.Load(ctx, l.key(), known.version, maxBytes)
	if errors.Is(err, objstore.ErrNotExist) {
		return ErrMissing
	} else if err != nil {
		return err
	}
	s := known.state
	latest := l.cached()
	isNew := version != known.version && version != latest.version
	if isNew {
		s, err = Decode(data, l.cfg)
	} else if version == latest.version {
		s = latest.state
	}
	if err != nil {
		return err
	}
	if s.Generation == newest.Generation && s.Revision < newest.Revision {
		return l.swap(ctx, afterRestore(s, known.state, newest), version, time.Time{})
	}
	if isNew {
		if err := l.cfg.Observe(s); err != nil {
			return err
		}
		l.cfg.Cache.put(s, version, time.Now().Add(leaseWait))
	}
	l.extendLease(s, start)
	return nil
}

// extendLease records that s was the current state at some time after start.
func (l *Log) extendLease(s *State, start time.Time) {
	end := start.Add(ReadLease)
	l.mu.Lock()
	defer l.mu.Unlock()
	if (s.Leader == "" || s.Leader == l.cfg.Node) && end.After(l.leaseEnd) {
		l.leaseEnd = end
	}
}

// swap replaces the journal's version previous with s. visibleAt is the time from which all nodes see the update. If it
// is zero, other nodes may hold read leases, and swap sets it to the time when those end.
func (l *Log) swap(ctx context.Context, s *State, previous string, visibleAt time.Time) error {
	r, err := l.cfg.Open()
	if err != nil {
		return err
	}
	data := s.Encode(l.cfg)
	if len(data) > maxBytes {
		return ErrFull
	}
	start := time.Now()
	version, err := r.Swap(ctx, l.key(), data, previous)
	if errors.Is(err, objstore.ErrChanged) {
		return l.explainConflict(ctx, r, previous)
	} else if err != nil {
		return err
	}
	if visibleAt.IsZero() {
		visibleAt = time.Now().Add(leaseWait)
	}
	l.cfg.Cache.put(s, version, visibleAt)
	l.extendLease(s, start)
	_ = l.cfg.Observe(s) // the update is durable regardless
	return nil
}

// explainConflict returns the error for a failed attempt to replace version. That is normally [ErrContended], which
// callers retry without a limit because another update has succeeded. If conflicts continue for refusalTimeout while
// the version does not change, the error is [ErrRefused].
func (l *Log) explainConflict(ctx context.Context, r objstore.Register, version string) error {
	l.mu.Lock()
	if version != l.conflictVersion {
		l.conflictVersion = version
		l.conflictSince = time.Now()
	}
	since := l.conflictSince
	l.mu.Unlock()
	if version == "" || time.Since(since) < refusalTimeout {
		return ErrContended
	}
	_, current, err := r.Load(ctx, l.key(), version, maxBytes)
	if err != nil || current != version { // the caller's next read reports the error
		return ErrContended
	}
	return fmt.Errorf("%s: %w", l.key(), ErrRefused)
}

// Update applies change to a copy of the last state that l has seen, writes the result to the origin and returns it.
// Concurrent calls share one write. If change returns an error, it must leave the state unmodified. After
// [ErrContended], the caller should call Read and try again.
func (l *Log) Update(ctx context.Context, change func(*State) error) (*State, error) {
	u := &update{ctx: ctx, change: change, done: make(chan struct{})}
	l.mu.Lock()
	l.queue = append(l.queue, u)
	l.mu.Unlock()
	select {
	case <-u.done:
	case <-ctx.Done():
		if l.withdraw(u) {
			return nil, ctx.Err()
		}
		<-u.done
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

// withdraw removes u from the queue. It returns false if a write has already taken it.
func (l *Log) withdraw(u *update) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.queue, u)
	if i >= 0 {
		l.queue = slices.Delete(l.queue, i, i+1)
	}
	return i >= 0
}

func (l *Log) write(ctx context.Context, batch []*update) {
	// Retries must not store the change of a killed writer when the origin recovers.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, u := range batch {
		stop := context.AfterFunc(u.ctx, cancel)
		defer stop()
	}
	next, err := l.writeNext(ctx, batch)
	if err != nil && ctx.Err() != nil {
		err = ErrContended // the other callers have their own contexts
	}
	for _, u := range batch {
		u.state = next
		if err != nil {
			u.err = err
		}
		close(u.done)
	}
}

func (l *Log) writeNext(ctx context.Context, batch []*update) (*State, error) {
	base := l.cached()
	if base.state == nil || len(batch) == 0 {
		return nil, ErrContended
	}
	next := *base.state
	next.Ops = slices.Clone(next.Ops)
	next.Revision++
	next.Clock += min(time.Since(base.seen), MaxTick)
	accepted := 0
	for _, u := range batch {
		u.err = u.ctx.Err()
		if u.err == nil {
			u.err = u.change(&next)
		}
		if u.err == nil {
			accepted++
		}
	}
	if accepted == 0 {
		return base.state, nil
	}
	next.conflicts = nil
	next.compact()
	next.Authentic = next.Authentic || len(next.Ops) == 0
	var visibleAt time.Time
	if base.state.Leader == l.cfg.Node {
		visibleAt = base.visibleAt
	}
	return &next, l.swap(ctx, &next, base.version, visibleAt)
}
