package writeback

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/fuse/budget"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore/backoff"
)

const (
	// idlePoll is how often an idle mount looks for changes whose own nodes have all failed.
	idlePoll = time.Minute
	// errorPoll is the delay after a failed read of the journal.
	errorPoll = 2 * time.Second
	// abandonAfter is how long a node without mounts or data keeps trying to apply a journal.
	abandonAfter = time.Hour
	// maxVersions matches the number of files that a mount may have open.
	maxVersions = 4096
)

// A volume does the background work of one node for one prefix.
type volume struct {
	service *Service
	id      string
	users   int    // guarded by service.mu
	tenant  string // that last mounted the volume or sent a replica; guarded by service.mu
	memory  *budget.Account
	cache   journal.Cache // for all links, whose own copies would not be charged to memory
	uploads uploads
	// versions maps the IDs of the pending versions that mounts have seen to their stored versions,
	// or to "" until they are applied. It outlasts the journal's record of them.
	versions *lru.Cache[string, string]
	// forged is set once a journal was not authentic. It stays set, because versions outlasts it.
	forged atomic.Bool

	mu       sync.Mutex
	state    *journal.State // the latest one seen; empty before the first read
	charged  int64          // to memory, in bytes
	changed  chan struct{}  // closed and replaced when there may be new work
	links    links
	uri      string
	err      error  // of the last background read
	leadErr  error  // of the last attempt to apply operations, if the journal could not record it
	outdated bool   // the leader has appended a change of this node since the last background read
	settled  uint64 // position up to which the cache reflects the journal
}

func newVolume(s *Service, id string) *volume {
	v := &volume{service: s, id: id, memory: s.cfg.Memory.NewAccount(), state: new(journal.State), changed: make(chan struct{})}
	v.links.release = func() {}
	v.uploads.byID = make(map[string]*upload)
	v.versions, _ = lru.New[string, string](maxVersions) // the size is positive
	return v
}

func (v *volume) current() (state *journal.State, changed <-chan struct{}) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.state, v.changed
}

// modify calls f under v.mu and wakes the background tasks.
func (v *volume) modify(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	f()
	v.wakeLocked()
}

func (v *volume) wakeLocked() {
	close(v.changed)
	v.changed = make(chan struct{})
}

func (v *volume) wake() { v.modify(func() {}) }

func (v *volume) release() {
	v.service.mu.Lock()
	v.users--
	v.service.mu.Unlock()
	v.wake()
}

func (v *volume) observe(s *journal.State) error {
	if !s.Authentic {
		v.forged.Store(true)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	size, stale := s.MemoryBytes(), s.Epoch == v.state.Epoch && s.Revision <= v.state.Revision
	if stale { // a forged state can reuse a revision and still enter v.cache
		size = max(size, v.charged)
	}
	if !v.memory.Set(size) && size > v.charged {
		v.memory.Set(v.charged)
		return errors.New("the journal exceeds the volume's share of --memory")
	}
	if v.charged = size; stale {
		return nil
	}
	for _, op := range s.Ops[:s.Applied] {
		if result, ok := v.versions.Peek(op.ID); ok && result != op.Result {
			v.versions.Add(op.ID, op.Result)
		}
	}
	if s.Head() != v.state.Head() || len(s.Pending()) == 0 {
		v.leadErr = nil
	}
	v.state = s
	v.wakeLocked()
	return nil
}

// resolve returns the stored version that a pending one has become, or tag itself.
func (v *volume) resolve(tag string) string {
	id, _, ok := journal.ParseVersion(tag)
	if !ok {
		return tag
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	result, ok := v.versions.Get(id)
	if !ok {
		if op := v.state.Find(id); op != nil {
			result = op.Result
		}
		v.versions.Add(id, result)
	}
	return cmp.Or(result, tag)
}

// problem returns why the upload is stuck, or "".
func (v *volume) problem() string {
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := cmp.Or(v.err, v.leadErr); err != nil {
		return err.Error()
	}
	return v.state.Error
}

func (v *volume) backlog() control.Backlog {
	v.mu.Lock()
	pending, uri := v.state.Pending(), v.uri
	v.mu.Unlock()
	b := control.Backlog{URI: uri, Dir: v.service.blobs.Dir(v.id), Changes: len(pending), Bytes: v.remainingBytes(pending), Error: v.problem()}
	if len(pending) > 0 {
		b.AgeSeconds = max(0, time.Since(time.Unix(0, pending[0].Time)).Seconds())
	}
	for _, blob := range v.service.blobs.Blobs(v.id) {
		b.LocalBytes += blob.Size
	}
	return b
}

// run follows the journal until the node has no more use for the volume.
func (v *volume) run() {
	select {
	case <-v.service.started:
	case <-v.service.ctx.Done():
		return
	}
	ctx, cancel := context.WithCancel(v.service.ctx)
	var tasks sync.WaitGroup
	for _, task := range []func(context.Context){v.campaign, v.runUploads, v.runSettle} {
		tasks.Go(func() { task(ctx) })
	}
	v.follow(ctx)
	cancel()
	tasks.Wait()
	v.memory.Set(0)
	v.modify(func() { v.links.release() })
}

func (v *volume) follow(ctx context.Context) {
	var polled time.Time
	var err error
	for healthy := time.Now(); ctx.Err() == nil; {
		v.mu.Lock()
		s, changed, settled, known := v.state, v.changed, v.settled, v.links.spec != nil || len(v.links.mounts) > 0
		outdated := v.outdated
		v.mu.Unlock()
		if v.problem() == "" {
			healthy = time.Now()
		}
		finished := s.Epoch != "" && settled == s.End() && s.Leader != v.service.self && !outdated
		if (finished || !known || errors.Is(err, journal.ErrMissing) || time.Since(healthy) > abandonAfter) && v.retire(s) {
			return
		}
		interval, holds := s.PollInterval(), len(v.service.blobs.Blobs(v.id)) > 0
		if err != nil {
			interval = errorPoll
		} else if len(s.Pending()) == 0 && !holds && !outdated {
			interval = idlePoll
		}
		if !known && !holds {
			_ = backoff.SleepOrWake(ctx, interval, changed)
		} else if wait := time.Until(polled.Add(interval)); wait > 0 {
			_ = backoff.SleepOrWake(ctx, wait, changed)
		} else {
			err, polled = v.poll(ctx), time.Now()
		}
	}
}

func (v *volume) poll(ctx context.Context) error {
	v.mu.Lock()
	v.outdated = false
	v.mu.Unlock()
	l, err := v.connect(ctx)
	var s *journal.State
	if err == nil {
		s, err = l.log.Read(ctx)
	}
	if err == nil {
		err = v.observe(s)
	}
	v.mu.Lock()
	if err != nil && v.err == nil && ctx.Err() == nil {
		v.service.cfg.Logger.Warn("cannot read the journal of a volume", "volume", cmp.Or(v.uri, v.id), "error", err)
	}
	if v.err = err; err != nil {
		v.links.failures++
	}
	v.mu.Unlock()
	// An administrator gives up the data of a volume by removing its directory.
	blobs := v.service.blobs.Blobs(v.id)
	if _, statErr := os.Stat(v.service.blobs.Dir(v.id)); errors.Is(statErr, fs.ErrNotExist) {
		for _, b := range blobs {
			_ = v.service.blobs.Remove(v.id, b.ID) // only the record remains
		}
	}
	return err
}

// retire removes the volume and its credentials, unless it is in use or has changed since state.
func (v *volume) retire(state *journal.State) bool {
	s := v.service
	removed, err := s.blobs.RemoveVolume(v.id, func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		if latest, _ := v.current(); v.users > 0 || latest != state || len(s.blobs.Blobs(v.id)) > 0 {
			return false
		}
		delete(s.volumes, v.id)
		return true
	})
	if err != nil {
		s.cfg.Logger.Warn("cannot remove the directory of an uploaded volume", "error", err)
	}
	return removed
}
