package writable

import (
	"context"
	"path"
	"sync"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
)

// Programs such as du and ls -l list a directory, and then call stat for each name. The listing cannot answer them,
// because it lacks the time of a renamed file and the target of a link. The mount therefore looks up the following
// names in parallel, which is called statahead. A result serves only calls that read attributes, and only while the
// cluster has announced no change in the directory.
const (
	// aheadValidity bounds how long a stat can miss a change that the cluster has not announced.
	aheadValidity = 2 * time.Second
	// aheadWindow is the number of names after the current one that may be looked up. It also limits the lookups that a
	// mount runs ahead at once.
	aheadWindow = 128
	// maxStatGap is the longest pause between two stats of a series. A slower program would let its results expire.
	maxStatGap = 10 * time.Millisecond
	// aheadPerStat is the number of lookups that each stat of a series pays for. It bounds the wasted requests.
	aheadPerStat = 16
	// maxAheadResults bounds the results that a scan keeps.
	maxAheadResults = 4096
	// maxScans bounds the scans of a mount. It covers the directories on the paths of several tree walks.
	maxScans = 64
	// aheadResultBytes approximates the memory of an aheadResult.
	aheadResultBytes = 400
)

// An epoch identifies the state of a directory's entries in the cluster. The zero value means that it is unknown.
type epoch struct{ bucket, dir uint64 }

// An aheadResult is the outcome of a lookup that has started before a program asked for it.
type aheadResult struct {
	epoch epoch
	began time.Time
	done  chan struct{}
	entry entry // set before done is closed; its Kind is zero after a failure
}

// A scan follows the stats in a directory that has just been listed. It is guarded by scans.mu.
type scan struct {
	names    []listed // only the names, kinds and offsets; taken marks those that have been looked up
	results  *simplelru.LRU[int, *aheadResult]
	listedAt time.Time
	bytes    int64
	expiry   *time.Timer

	epoch    epoch
	series   int       // the number of different names in the current series of stats
	credit   int       // lookups that the series has paid for
	previous int       // the position of the last stat
	last     time.Time // the end of the last stat
}

// scans holds the scans of a mount. It is safe for concurrent use.
type scans struct {
	memory *budget.Account
	inStat func(thread uint32) bool // see process.IsStatting

	mu      sync.Mutex
	byDir   *simplelru.LRU[string, *scan]
	walkers *simplelru.LRU[uint32, time.Time] // by thread: the end of its latest stat or listing within a series
	running int
}

func newScans(memory *budget.Account) *scans {
	s := &scans{memory: memory, inStat: process.IsStatting}
	s.byDir, _ = simplelru.NewLRU(maxScans, func(_ string, ended *scan) { // the size is positive
		ended.expiry.Stop()
		memory.Release(ended.bytes)
	})
	s.walkers, _ = simplelru.NewLRU[uint32, time.Time](maxScans, nil)
	return s
}

// isWalking reports whether a call that began at the given time continues the thread's series of stats, as when du
// enters or leaves a directory. It requires s.mu.
func (s *scans) isWalking(thread uint32, began time.Time) bool {
	last, _ := s.walkers.Peek(thread)
	return began.Sub(last) <= maxStatGap
}

// noteListing keeps the time of a listing from counting as a pause in the thread's series.
func (s *scans) noteListing(thread uint32, began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isWalking(thread, began) {
		s.walkers.Add(thread, time.Now())
	}
}

// begin starts a scan of dir, unless memory is short. The scan ends after aheadValidity without a stat.
func (s *scans) begin(dir string, list []listed) {
	bytes := listingBytes(list) + int64(min(len(list), maxAheadResults))*aheadResultBytes
	s.end(dir)
	if !s.memory.Fits(s.memory.Used()+bytes) || !s.memory.Charge(bytes) {
		return
	}
	begun := &scan{listedAt: time.Now(), bytes: bytes, previous: -1}
	begun.results, _ = simplelru.NewLRU[int, *aheadResult](maxAheadResults, nil) // the size is positive
	for _, e := range list {
		if e.Name != "." && e.Name != ".." {
			begun.names = append(begun.names, listed{Name: e.Name, Kind: e.Kind, offset: e.offset})
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	begun.expiry = time.AfterFunc(aheadValidity, func() { s.end(dir) })
	s.byDir.Remove(dir)
	s.byDir.Add(dir, begun)
}

func (s *scans) end(dir string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byDir.Remove(dir)
}

func (s *scans) endAll() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byDir.Purge()
}

// find returns the scan whose listing had key, and the position in it. The scan is nil if there is none.
func (s *scans) find(key string) (*scan, int) {
	dir, name := path.Split(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	found, ok := s.byDir.Get(dir)
	if !ok {
		return nil, 0
	}
	i, ok := search(found.names, name)
	if !ok {
		return nil, 0
	}
	return found, i
}

// noteStat records a stat of the name at position i, which began at the given time. It returns the name's result, or
// nil if it has no valid one.
func (s *scan) noteStat(i int, now epoch, began time.Time, isWalking bool) *aheadResult {
	result, _ := s.results.Peek(i)
	hasPaused := began.Sub(s.last) > maxStatGap && !isWalking
	isExpired := result != nil && time.Since(result.began) >= aheadValidity
	isOld := hasPaused && time.Since(s.listedAt) >= aheadValidity
	mustRestart := isExpired || isOld || now != s.epoch
	if mustRestart {
		s.restart(now)
		result = nil
	}
	if hasPaused || mustRestart {
		s.series = 0
		s.credit = 0
	}
	if isWalking && s.previous < 0 {
		s.series = 1 // it has begun in another directory
	}
	s.names[i].taken = true
	if i == s.previous {
		return result
	}
	s.expiry.Reset(aheadValidity)
	s.previous = i
	s.series++
	// In a large directory, a program that takes the names in another order would never reach their results.
	mayReachResults := result != nil || s.series == 2 || len(s.names) <= maxAheadResults
	if s.series > 1 && mayReachResults {
		s.credit += aheadPerStat
	}
	return result
}

func (s *scan) restart(now epoch) {
	for _, i := range s.results.Keys() {
		s.names[i].taken = false
	}
	s.results.Purge()
	s.epoch = now
}

// statAhead returns the entry of key if the caller only reads its attributes, and a lookup ahead has found it. The
// caller must call ended when its lookup ends.
func (r resolver) statAhead(
	ctx context.Context, h *gofuse.InHeader, key string, known state,
) (_ *entry, _ confirmation, ended func()) {
	began := time.Now()
	s, i := r.scans.find(key)
	if s == nil || known.changing() || !process.Inspect(r.inspections, func() bool { return r.scans.inStat(h.Pid) }) {
		return nil, confirmation{}, func() {}
	}
	dir, _ := path.Split(key)
	isNext := false      // this stat is for another name than the previous one
	maySkipRest := false // this is the directory's first stat, and the program may check only this file
	ended = func() {
		r.scans.mu.Lock()
		defer r.scans.mu.Unlock()
		s.last = time.Now()
		if maySkipRest {
			r.scans.walkers.Remove(h.Pid)
		} else if s.series > 1 && isNext {
			r.scans.walkers.Add(h.Pid, s.last)
		}
	}
	now := r.epochOf(ctx, dir)
	if now == (epoch{}) {
		r.scans.end(dir)
		return nil, confirmation{}, ended
	}
	r.scans.mu.Lock()
	isNext = i != s.previous
	maySkipRest = s.previous < 0 && s.names[i].Kind != tree.Dir && len(s.names) > 1
	result := s.noteStat(i, now, began, r.scans.isWalking(h.Pid, began))
	r.lookAhead(s, dir, i)
	r.scans.mu.Unlock()
	if result == nil {
		return nil, confirmation{}, ended
	}
	select {
	case <-result.done:
	case <-ctx.Done():
		return nil, confirmation{}, ended
	}
	e := result.entry
	if e.Kind == 0 || (known.ID != 0 && !known.matches(e.Entry, &r.cfg)) { // the node may be the newer one
		return nil, confirmation{}, ended
	}
	return &e, confirmation{generation: result.epoch.bucket, at: result.began, hasMarker: e.marked}, ended
}

func (c *core) epochOf(ctx context.Context, dir string) epoch {
	var now epoch
	var calls sync.WaitGroup
	calls.Go(func() { now.bucket = c.cfg.Cluster.Generation(ctx) })
	now.dir = c.cfg.Cluster.DirGeneration(ctx, dir)
	calls.Wait()
	if now.bucket == 0 || now.dir == 0 {
		return epoch{}
	}
	return now
}

// lookAhead spends the credit of s on the names that follow position i. It requires scans.mu.
func (r resolver) lookAhead(s *scan, dir string, i int) {
	for step := range min(aheadWindow, len(s.names)) {
		if s.credit == 0 || r.scans.running == aheadWindow {
			return
		}
		next := (i + 1 + step) % len(s.names)
		if s.names[next].taken {
			continue
		}
		s.names[next].taken = true
		s.credit--
		r.scans.running++
		listed := s.names[next].Entry
		result := &aheadResult{epoch: s.epoch, began: time.Now(), done: make(chan struct{})}
		s.results.Add(next, result)
		r.background.Go(func() {
			result.entry = r.queryAhead(dir+listed.Name, listed.Kind, result.epoch)
			r.scans.mu.Lock()
			r.scans.running--
			r.scans.mu.Unlock()
			close(result.done)
		})
	}
}

// queryAhead returns the entry of a listed key. It returns the zero entry if the lookup itself is to decide.
func (r resolver) queryAhead(key string, kind tree.Kind, now epoch) entry {
	ctx, cancel := context.WithTimeout(r.ctx, aheadValidity)
	defer cancel()
	known := r.nodes.state(r.nodes.find(key))
	if known.local() || r.nodes.isConfirmed(known.ID, now.bucket) {
		return entry{}
	}
	var e entry
	var err error
	if kind == tree.File {
		e, err = r.origin.statFile(ctx, key)
	} else {
		e, err = r.origin.restat(ctx, key, known)
	}
	if err != nil || e.Kind != kind || r.findDirTime(ctx, key, known, &e) != nil {
		return entry{}
	}
	return e
}

// announce ends the use of earlier responses about the directory of key on all mounts. Call it after each attempt to
// change an entry.
func (c *core) announce(key string) {
	c.tellReaders(key)
	if c.cfg.Bucket.IsObjectStore() {
		dir, _ := path.Split(key)
		c.scans.end(dir)
		c.cfg.Cluster.AdvanceDir(c.ctx, dir)
	}
}

// announceRemovedDir is like announce, for the removal or rename of a directory. It takes the keys of the directory
// before and after.
func (c *core) announceRemovedDir(keys ...string) {
	for _, key := range keys {
		c.tellReaders(key + "/")
	}
	c.scans.endAll()
	c.cfg.Cluster.Advance(c.ctx)
}

// tellReaders calls Config.Changed.
func (c *core) tellReaders(key string) {
	if c.cfg.Changed != nil {
		c.cfg.Changed(key)
	}
}
