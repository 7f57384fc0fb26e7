package notice

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/internal/write/notice/noticepb"
)

// maxLogged bounds a log to about 1 MiB. Changes of any age matter, because metadata does not expire in an outage.
const maxLogged = 16 << 10

// A change says that something, of which only the hash is known, had changed by a time on this node's clock.
type change struct {
	hash uint64
	at   time.Time
}

type loggedChange struct {
	change
	position uint64
}

// A changeLog holds the latest change of each hash. If it overflows, everything counts as changed when the dropped
// entries did. It is safe for concurrent use.
type changeLog struct {
	id     uint64 // tells its positions from those of any other log
	isUsed atomic.Bool

	mu       sync.RWMutex
	entries  []loggedChange // by position; some are superseded
	latest   map[uint64]time.Time
	position uint64    // of the last entry
	dropped  uint64    // the position of the last entry that was dropped without being superseded
	all      time.Time // when everything last counts as changed
}

func newChangeLog() *changeLog {
	return &changeLog{id: rand.Uint64(), latest: make(map[uint64]time.Time)}
}

// add merges the changes that another log has encoded. The message has arrived now, which gives an upper bound on
// their times.
func (l *changeLog) add(m *noticepb.Changes) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	if m.GetAllAgeNanos() > 0 {
		l.all = later(l.all, now.Add(-time.Duration(m.AllAgeNanos)))
		l.position++
		l.dropped = l.position
	}
	for i := range min(len(m.GetHashes()), len(m.GetAgeNanos())) {
		c := change{m.Hashes[i], now.Add(-time.Duration(max(0, m.AgeNanos[i])))}
		if !c.at.After(l.latest[c.hash]) {
			continue
		}
		if len(l.entries) == maxLogged {
			l.shrink()
		}
		l.position++
		l.latest[c.hash] = c.at
		l.entries = append(l.entries, loggedChange{c, l.position})
	}
	l.isUsed.Store(l.position > 0)
}

// shrink frees at least a quarter of the log. l.mu must be held.
func (l *changeLog) shrink() {
	l.entries = slices.DeleteFunc(l.entries, func(e loggedChange) bool { return e.at.Before(l.latest[e.hash]) })
	excess := max(0, len(l.entries)-maxLogged*3/4)
	for _, e := range l.entries[:excess] {
		delete(l.latest, e.hash)
		l.all = later(l.all, e.at)
		l.dropped = e.position
	}
	l.entries = slices.Delete(l.entries, 0, excess)
}

// since returns the changes after a cursor, which may be nil or belong to another log, and the cursor after them.
func (l *changeLog) since(cursor *noticepb.Cursor) (*noticepb.Changes, *noticepb.Cursor) {
	var position uint64
	if cursor.GetLog() == l.id {
		position = cursor.GetPosition()
	}
	l.mu.RLock()
	defer l.mu.RUnlock()
	m := new(noticepb.Changes)
	if position < l.dropped {
		m.AllAgeNanos = max(1, int64(time.Since(l.all)))
	}
	first, _ := slices.BinarySearchFunc(l.entries, position+1, func(e loggedChange, position uint64) int {
		return cmp.Compare(e.position, position)
	})
	for _, e := range l.entries[first:] {
		if e.at.Equal(l.latest[e.hash]) {
			encode(m, e.change)
		}
	}
	return m, &noticepb.Cursor{Log: l.id, Position: l.position}
}

func encode(m *noticepb.Changes, c change) {
	m.Hashes = append(m.Hashes, c.hash)
	m.AgeNanos = append(m.AgeNanos, int64(time.Since(c.at)))
}

// changed returns the time of the latest change of any of the hashes, or the zero time.
func (l *changeLog) changed(hashes []uint64) time.Time {
	l.mu.RLock()
	defer l.mu.RUnlock()
	last := l.all
	for _, hash := range hashes {
		last = later(last, l.latest[hash])
	}
	return last
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
