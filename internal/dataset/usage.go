package dataset

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// A Usage is part of a status response, so its size is bounded.
	maxUsageDirs  = 1024
	maxUsageDepth = 64

	// A scan result is reused for scanIdleFactor times the duration of the scan, and at least for
	// minUsageAge. Scans therefore take about 5% of the disks' time at most.
	minUsageAge    = time.Second
	scanIdleFactor = 20

	// scanWait is how long a request waits for a scan before it gets the previous result.
	scanWait = 3 * time.Second
	// maxAwaitedFiles is the largest cache for whose scan a request waits at all. The scan takes about a second.
	maxAwaitedFiles = 20_000
	// quotaScanInterval is the period of scans while any dataset has a quota or a tenant's pin.
	quotaScanInterval = time.Minute
)

// A DirUsage is the data that one node has cached from one directory.
type DirUsage struct {
	Dir        evict.Dataset `json:"dir"`
	LocalBytes int64         `json:"localBytes"`
	OwnedBytes int64         `json:"ownedBytes"` // the part of LocalBytes for which the node is the primary owner
}

// Usage lists cached bytes by directory. Beyond 1,024 directories, the deepest ones are merged into
// their parents.
type Usage []DirUsage

// Under returns the totals for the directories in ds. If ds is a Hub commit, the totals include the repository's other
// commits, because commits can share files.
func (u Usage) Under(ds evict.Dataset) (localBytes, ownedBytes int64) {
	for _, d := range u {
		if ds.MayCover(chunk.Object{Origin: d.Dir.Origin, Bucket: d.Dir.Bucket, Key: d.Dir.Prefix}) {
			localBytes += d.LocalBytes
			ownedBytes += d.OwnedBytes
		}
	}
	return localBytes, ownedBytes
}

// A Scanner measures the local cache on demand. It is safe for concurrent use. The caller must
// start [Scanner.Run].
type Scanner struct {
	scan       func(context.Context) Usage
	needsScans func() bool
	isLarge    func() bool // see maxAwaitedFiles
	wake       chan struct{}

	mu       sync.Mutex
	usage    Usage
	expires  time.Time     // from then on, a request starts a scan
	outdated time.Time     // from then on, usage is too old to show while that scan runs
	done     chan struct{} // closed when the requested scan ends; nil if none is requested
}

// NewScanner returns a scanner for store.
func NewScanner(store *Store) *Scanner {
	needsScans := func() bool {
		rules := store.Policy.Registry.view.Load()
		return len(rules.quotas) > 0 || len(rules.reservations) > 0
	}
	isLarge := func() bool {
		var files int64
		for _, d := range store.Disks.Dirs() {
			files += d.Files()
		}
		return files > maxAwaitedFiles
	}
	return &Scanner{scan: store.scan, needsScans: needsScans, isLarge: isLarge, wake: make(chan struct{}, 1)}
}

// Usage returns the result of the latest scan, which the caller must not modify. known is false if there is no recent
// result. If a new scan is due, Usage starts one and waits up to three seconds for it. It does not wait if the cache
// has many files. It fails only if ctx is done.
func (s *Scanner) Usage(ctx context.Context) (_ Usage, known bool, _ error) {
	if done := s.request(); done != nil && !s.isLarge() {
		select {
		case <-done:
		case <-time.After(scanWait):
		case <-ctx.Done():
			return nil, false, ctx.Err()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.usage, time.Now().Before(s.outdated), nil
}

// request schedules a scan and returns its completion channel, or nil if the result is still fresh.
func (s *Scanner) request() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.done == nil && !time.Now().Before(s.expires) {
		s.done = make(chan struct{})
		s.wake <- struct{}{}
	}
	return s.done
}

// Run performs scans until ctx is done.
func (s *Scanner) Run(ctx context.Context) {
	ticker := time.NewTicker(quotaScanInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			if s.needsScans() {
				s.request()
			}
		case <-s.wake:
			start := time.Now()
			usage := s.scan(ctx)
			s.mu.Lock()
			s.usage = usage
			lifetime := max(minUsageAge, scanIdleFactor*time.Since(start))
			s.expires = time.Now().Add(lifetime)
			s.outdated = s.expires.Add(lifetime)
			close(s.done)
			s.done = nil
			s.mu.Unlock()
		}
	}
}

// A usageCounter sums bytes by directory and truncates paths to stay within a limit. It never
// merges different buckets.
type usageCounter struct {
	limit int
	depth int // path elements kept
	dirs  map[evict.Dataset]DirUsage
}

func newUsageCounter(limit int) *usageCounter {
	return &usageCounter{limit: limit, depth: maxUsageDepth, dirs: make(map[evict.Dataset]DirUsage)}
}

// add counts u, whose prefix may be an object key.
func (c *usageCounter) add(u DirUsage) {
	c.merge(u)
	for len(c.dirs) > c.limit && c.depth > 0 {
		deeper := c.usage()
		clear(c.dirs)
		c.depth--
		for _, u := range deeper {
			c.merge(u)
		}
	}
}

func (c *usageCounter) merge(u DirUsage) {
	u.Dir.Prefix = truncateDir(u.Dir.Prefix, c.depth)
	sum := c.dirs[u.Dir]
	c.dirs[u.Dir] = DirUsage{u.Dir, sum.LocalBytes + u.LocalBytes, sum.OwnedBytes + u.OwnedBytes}
}

func (c *usageCounter) usage() Usage { return slices.Collect(maps.Values(c.dirs)) }

// truncateDir returns the first depth directories of key, with a trailing slash unless it is empty.
func truncateDir(key string, depth int) string {
	end := 0
	for i := 0; i < len(key) && depth > 0; i++ {
		if key[i] == '/' {
			end = i + 1
			depth--
		}
	}
	return key[:end]
}
