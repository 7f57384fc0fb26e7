package dataset

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// MaxUsageDirs bounds a Usage, which stays in memory and is sent to other members.
	MaxUsageDirs  = 1024
	maxUsageDepth = 64

	// A scan result is reused for scanIdleFactor times the duration of the scan, and at least for
	// minUsageAge. Scans therefore take about 5% of the disks' time at most.
	minUsageAge    = time.Second
	scanIdleFactor = 20

	// scanWait is how long a request waits for a scan before it gets the previous result.
	scanWait = 3 * time.Second
	// maxScanDelay is how long [Scanner.Renew] lets a scan wait for its turn. Beyond that, the previous result stays.
	maxScanDelay = 20 * time.Second
	// maxAwaitedFiles is the largest cache for whose scan a request waits at all. The scan takes about a second.
	maxAwaitedFiles = 20_000
	// quotaScanInterval is the period of scans while any dataset has a quota or a tenant's pin.
	quotaScanInterval = time.Minute
)

// A DirUsage is the cached data of the files in one directory.
type DirUsage struct {
	Dir        evict.Dataset
	Merged     bool // the figures include all subdirectories
	LocalBytes int64

	// These are parts of LocalBytes.
	OwnedBytes     int64 // the node is the primary owner
	PinnedBytes    int64
	ProtectedBytes int64 // not pinned, but new data may not replace them

	LastRead int64 // when a file was last read or stored, in Unix nanoseconds; 0 if unknown
}

// Usage lists cached bytes by directory. Beyond [MaxUsageDirs], directories are merged into their parents.
type Usage []DirUsage

// A Scan is the result of measuring one node's cache.
type Scan struct {
	Usage      Usage
	RoomBytes  int64 // the owned data that can be added without evicting pinned or protected data
	Incomplete bool  // a cache directory was unreadable, wholly or in part
	Ended      time.Time

	Tenants  map[string]TenantUsage // see [User]
	UserPins map[string]int64       // by Rule.Name; this node's part of Rule.Bytes that is cached
}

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
	scan       func(ctx context.Context, scannedBytes *atomic.Int64) Scan
	needsScans func() bool
	isLarge    func() bool // see maxAwaitedFiles
	wake       chan struct{}

	scannedBytes atomic.Int64 // by the requested scan

	mu       sync.Mutex
	latest   Scan
	expires  time.Time     // from then on, a request starts a scan
	outdated time.Time     // from then on, latest is too old to show while that scan runs
	done     chan struct{} // closed when the requested scan ends; nil if none is requested
}

// NewScanner returns a scanner for store.
func NewScanner(store *Store) *Scanner {
	needsScans := func() bool {
		rules := store.Policy.Registry.view.Load()
		return len(rules.quotas) > 0 || len(rules.reservations) > 0
	}
	s := &Scanner{scan: store.scan, needsScans: needsScans, isLarge: store.isLarge, wake: make(chan struct{}, 1)}
	store.Policy.onOutgrownPin(s.Renew)
	return s
}

// isLarge reports whether the cache has more than maxAwaitedFiles.
func (s *Store) isLarge() bool {
	var files int64
	for _, d := range s.Disks.Dirs() {
		files += d.Files()
	}
	return files > maxAwaitedFiles
}

// Usage returns the result of the latest scan, which the caller must not modify. known is false if there is no recent
// result. If a new scan is due, Usage starts one and waits up to three seconds for it. It does not wait if the cache
// has many files. It fails only if ctx is done.
func (s *Scanner) Usage(ctx context.Context) (_ Usage, known bool, _ error) {
	if done := s.request(0); done != nil && !s.isLarge() {
		select {
		case <-done:
		case <-time.After(scanWait):
		case <-ctx.Done():
			return nil, false, ctx.Err()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest.Usage, time.Now().Before(s.outdated), nil
}

// UserPins is like [Scanner.Usage] for Scan.UserPins. It returns nil if there is no recent result.
func (s *Scanner) UserPins(ctx context.Context) map[string]int64 {
	if _, known, _ := s.Usage(ctx); !known {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.latest.UserPins
}

// Renew requests a scan, unless the limit on the disks' time would delay it by over 20 seconds.
func (s *Scanner) Renew() { s.request(maxScanDelay) }

// Poll returns the result of the latest scan, which the caller must not modify. While a scan is requested or running,
// it returns nil and the bytes scanned so far. It starts a scan only if there has been none.
func (s *Scanner) Poll() (result *Scan, scannedBytes int64) {
	s.mu.Lock()
	latest := s.latest
	isScanning := s.done != nil
	s.mu.Unlock()
	if latest.Ended.IsZero() {
		s.request(0)
		isScanning = true
	}
	if isScanning {
		return nil, s.scannedBytes.Load()
	}
	return &latest, 0
}

// request schedules a scan and returns its completion channel, or nil if the result stays fresh for over maxDelay.
func (s *Scanner) request(maxDelay time.Duration) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Until(s.expires) > maxDelay {
		return nil
	}
	if s.done == nil {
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
				s.request(0)
			}
		case <-s.wake:
			if backoff.Sleep(ctx, time.Until(s.expires)) != nil { // only this goroutine changes expires
				return
			}
			start := time.Now()
			result := s.scan(ctx, &s.scannedBytes)
			result.Ended = time.Now()
			s.mu.Lock()
			s.latest = result
			s.scannedBytes.Store(0)
			lifetime := max(minUsageAge, scanIdleFactor*time.Since(start))
			s.expires = time.Now().Add(lifetime)
			s.outdated = s.expires.Add(lifetime)
			close(s.done)
			s.done = nil
			s.mu.Unlock()
		}
	}
}
