// Package accounting shows what the cache did for each mount, and what limits the programs that use it.
//
// Bytes and latencies come from the counters of the mount's session. Wait times are sampled: about ten times per
// second, a [Ledger] checks what each process that uses a mount is waiting for. The read path therefore needs no clock
// or lock to measure waits, and a request that never ends is still counted. See docs/design/mounts.md.
package accounting

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/activity"
	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/internal/report"
)

const (
	// sampleInterval is the mean time between samples. The actual time is random, so that samples do not
	// keep step with a training loop or a CPU quota.
	sampleInterval = 100 * time.Millisecond
	// window is the length of the recent period.
	window = time.Minute
	// maxPause is how long a job can go without a request and still count as running: several steps of most jobs.
	maxPause = 10 * time.Second
	// snapshotInterval is the step in which the start of the recent period advances.
	snapshotInterval = time.Second

	// maxGroups bounds the label values of a node's metrics. Further mounts share the group OtherDataset.
	maxGroups = 32
	// maxNamespaceGroups keeps a tenant that mounts ever new prefixes from using up the groups of the others.
	maxNamespaceGroups = maxGroups / 2
	// maxLabelBytes bounds the length of a label value.
	maxLabelBytes = 256
	// groupRetention is how long a group outlasts its mounts, so that its final values are scraped.
	groupRetention = 10 * time.Minute
)

// OtherDataset is the dataset label for mounts that do not get their own [Group]. This happens once the node has 32
// groups, or the mount's namespace has 16 groups.
const OtherDataset = "other"

// A Session provides the counters and samples of a mount. [fuse.Session] implements it.
type Session interface {
	Sample() fuse.Sample
	Requests() *kernel.RequestStats
	EstimateReads() int64
}

// A Mount describes a mount whose activity a [Ledger] records.
type Mount struct {
	Session    Session // identifies the mount
	Namespace  string  // empty outside Kubernetes
	URI        string
	OfTenant   bool              // the mount belongs to a tenant, or has its own credentials
	Conditions func() Conditions // must not block
}

// Labels identify a group of mounts in metrics. They are valid UTF-8.
type Labels struct{ Namespace, Dataset string }

// A Group holds the totals of the current and past mounts with the same labels.
type Group struct {
	Labels
	Counters
	UploadBytes int64 // the largest upload backlog among the mounts

	mounts   int
	lastUsed time.Time
}

// A meter holds the state of one mount.
type meter struct {
	Mount
	*sampler
	group     *Group
	started   time.Time
	snapshots []snapshot // the first is the start of the recent period

	estimated int64    // the latest result of Session.EstimateReads
	lastMiss  snapshot // when the mount last read from the origin or waited for it
	seenBytes int64    // Counters.maxReadBytes at the latest noteReads
	onlyHits  bool

	drive      string // see Conditions.drive
	driveWaits DriveWaits
}

type snapshot struct {
	at       time.Time
	counters Counters
}

func (m *meter) counters() Counters {
	c := Counters{Active: m.active, Waited: m.waited, Drive: m.driveWaits, lastFault: m.lastFault()}
	c.load(m.Session.Requests())
	c.EstimatedBytes = m.estimated
	return c
}

// estimate brings the figures of the reads that the daemon does not see up to date.
func (m *meter) estimate() { m.estimated = m.Session.EstimateReads() }

// noteReads updates m.onlyHits, which suppresses the advice to warm the cache. It sets the flag once reads
// have only hit the cache for maxPause, or for half as many bytes as were read before the last miss. An
// idle mount keeps its flag.
func (m *meter) noteReads(now time.Time) {
	c := m.counters()
	before := &m.lastMiss.counters
	missed := c.Bytes[activity.FromOrigin] > before.Bytes[activity.FromOrigin] ||
		c.Waited[activity.Origin] > before.Waited[activity.Origin]
	if missed {
		m.lastMiss = snapshot{now, c}
		m.onlyHits = false
	} else if c.maxReadBytes() > m.seenBytes {
		earlier := before.maxReadBytes()
		m.onlyHits = now.Sub(m.lastMiss.at) >= maxPause || (earlier > 0 && c.maxReadBytes()-earlier >= earlier/2)
	}
	m.seenBytes = c.maxReadBytes()
}

// since returns how much the counters have grown since the last snapshot before t, and the age of that snapshot. If no
// snapshot is that old, it uses the first.
func (m *meter) since(t time.Time) (Counters, time.Duration) {
	next, _ := slices.BinarySearchFunc(m.snapshots, t, func(s snapshot, t time.Time) int { return s.at.Compare(t) })
	start := m.snapshots[max(0, next-1)]
	c := m.counters()
	c.add(start.counters, -1)
	return c, time.Since(start.at)
}

// A Ledger records the traffic and the wait times of a node's mounts. It is safe for concurrent use.
type Ledger struct {
	// Drives, if set before Run, returns the node's cache directories, always in the same order. It must not block.
	Drives func() []Drive

	mounts     func() []Mount
	newInspect func() inspectFunc // for each mount

	mu     sync.Mutex
	meters map[Session]*meter
	groups map[Labels]*Group // their counters cover only the mounts that have ended
	drives []Drive           // at the latest sample
	ended  Counters          // the sum over all mounts that have ended
}

// NewLedger returns a ledger that calls mounts to get the node's current mounts. The caller must start [Ledger.Run].
func NewLedger(mounts func() []Mount) *Ledger {
	return &Ledger{
		mounts: mounts, newInspect: inspectProc, meters: make(map[Session]*meter), groups: make(map[Labels]*Group),
	}
}

// Run takes samples until ctx is done.
func (l *Ledger) Run(ctx context.Context) {
	for last := time.Now(); ; {
		pause := sampleInterval/2 + rand.N(sampleInterval)
		due := time.Now().Add(pause)
		if backoff.Sleep(ctx, pause) != nil {
			return
		}
		now := time.Now()
		l.sample(tick{now: now, elapsed: min(now.Sub(last), maxPause), late: now.Sub(due)})
		last = now
	}
}

func (l *Ledger) sample(t tick) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.update(t.now)
	drive := l.busiestDrive()
	for _, m := range l.meters {
		before := m.waited[activity.Disk]
		m.add(t, m.Session.Sample())
		m.estimate()
		m.noteDrive(drive, m.waited[activity.Disk]-before, t.elapsed)
		m.noteReads(t.now)
		if t.now.Sub(m.snapshots[len(m.snapshots)-1].at) >= snapshotInterval {
			m.snapshots = append(m.snapshots, snapshot{t.now, m.counters()})
		}
		for len(m.snapshots) > 1 && t.now.Sub(m.snapshots[1].at) >= window {
			m.snapshots = slices.Delete(m.snapshots, 0, 1)
		}
	}
}

// Track starts to record the node's new mounts at once. Without it, a mount that ends before the next sample is missed.
func (l *Ledger) Track() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.update(time.Now())
}

// update makes the meters and groups match the node's mounts. The caller holds l.mu.
func (l *Ledger) update(now time.Time) {
	current := make(map[Session]bool)
	for _, m := range l.mounts() {
		current[m.Session] = true
		if l.meters[m.Session] == nil {
			l.meters[m.Session] = &meter{
				Mount: m, sampler: newSampler(l.newInspect()), group: l.join(m), started: now,
				snapshots: []snapshot{{at: now}},
			}
		}
	}
	for session, m := range l.meters {
		if current[session] {
			continue
		}
		m.estimate()
		final := m.counters()
		l.ended.add(final, 1)
		m.group.add(final, 1)
		m.group.mounts--
		m.group.lastUsed = now
		delete(l.meters, session)
	}
	for labels, g := range l.groups {
		if g.mounts == 0 && now.Sub(g.lastUsed) > groupRetention {
			delete(l.groups, labels)
		}
	}
}

// join adds a new mount to its group. The caller holds l.mu.
func (l *Ledger) join(m Mount) *Group {
	labels := Labels{shorten(m.Namespace, maxLabelBytes), shorten(m.URI, maxLabelBytes)}
	if l.groups[labels] == nil && m.Namespace != "" && l.countGroups(labels.Namespace) >= maxNamespaceGroups {
		labels.Dataset = OtherDataset
	}
	if l.groups[labels] == nil && len(l.groups) >= maxGroups {
		labels = Labels{Dataset: OtherDataset}
	}
	if l.groups[labels] == nil {
		l.groups[labels] = &Group{Labels: labels}
	}
	l.groups[labels].mounts++
	return l.groups[labels]
}

// countGroups returns the number of groups of a namespace. The caller holds l.mu.
func (l *Ledger) countGroups(namespace string) (n int) {
	for labels := range l.groups {
		if labels.Namespace == namespace {
			n++
		}
	}
	return n
}

// shorten returns about the first n bytes of s as valid UTF-8.
func shorten(s string, n int) string { return strings.ToValidUTF8(s[:min(len(s), n)], "?") }

// Report returns the statistics of the mount with the given session. It returns false if the node has no such mount.
func (l *Ledger) Report(session Session) (*report.MountStatus, bool) {
	l.mu.Lock()
	now := time.Now()
	if l.meters[session] == nil {
		l.update(now)
	}
	m := l.meters[session]
	if m == nil {
		l.mu.Unlock()
		return nil, false
	}
	m.estimate()
	recent, length := m.since(now.Add(-window))
	m.noteReads(now)
	c := m.Conditions()
	c.onlyHits = m.onlyHits
	c.drive = m.drive
	c.readsShards = session.Requests().OpenedShards.Load()
	c.readsWeights = session.Requests().OpenedWeights.Load()
	total := m.counters()
	processes := int64(len(m.readers))
	l.mu.Unlock() // c.Sizes may wait for a disk

	if c.Upload != nil {
		c.Upload.Error = shorten(c.Upload.Error, maxErrorBytes)
	}
	lasting := Conditions{PeerDurability: c.PeerDurability, Prefetch: c.Prefetch, Sizes: c.Sizes}
	lasting.Names = c.Names
	lasting.onlyHits = c.onlyHits
	lasting.drive = c.drive
	lasting.readsWeights = c.readsWeights
	lasting.MaxOriginRate = c.MaxOriginRate
	lasting.CacheInMemory = c.CacheInMemory
	lastError, isRecent := LastError(session.Requests())
	c.failedRecently = isRecent
	lasting.failedRecently = isRecent
	return &report.MountStatus{
		Uri: m.URI, Problems: c.problems(recent.Errors), Upload: c.Upload, Processes: processes,
		Recent: newPeriod(recent, length, c),
		Total:  newPeriod(total, now.Sub(m.started), lasting),

		LastError: lastError,
	}, true
}

// Groups returns the totals of each group, sorted by namespace and then by dataset. There are at most 33 groups.
func (l *Ledger) Groups() []Group {
	l.mu.Lock()
	defer l.mu.Unlock()
	sums := make(map[Labels]Group)
	for labels, g := range l.groups {
		sums[labels] = *g
	}
	for _, m := range l.meters {
		m.estimate()
		sum := sums[m.group.Labels]
		sum.add(m.counters(), 1)
		sum.UploadBytes = max(sum.UploadBytes, m.Conditions().Upload.GetBytes()) // mounts of a prefix share a backlog
		sums[sum.Labels] = sum
	}
	var groups []Group
	for _, g := range sums {
		groups = append(groups, g)
	}
	slices.SortFunc(groups, func(a, b Group) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Dataset, b.Dataset))
	})
	return groups
}

// Total returns the sum over all current and past mounts.
func (l *Ledger) Total() Counters {
	l.mu.Lock()
	defer l.mu.Unlock()
	sum := l.ended
	for _, m := range l.meters {
		sum.add(m.counters(), 1)
	}
	return sum
}
