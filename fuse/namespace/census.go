package namespace

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
)

const (
	// revalidationAge is the age at which bulk files are listed again. The rest of BulkTTL covers ten million
	// files in one tree at 100 ms a page.
	revalidationAge = 40 * time.Minute
	// sharedPageAge lets a revalidation use the pages that another node's has fetched.
	sharedPageAge = 10 * time.Minute
	// censusPause is the least time between two censuses, as a multiple of the duration of one.
	censusPause = 20
	// maxClasses bounds the memory of a census, whatever the names.
	maxClasses = 4096
)

// A census finds the bulk files among the known names, and has them listed again before they expire.
//
// It divides them into the smallest trees that have more than minBulkFiles names. One recursive listing of such a
// tree has full pages, however small its directories are. A tree is listed only if that is cheaper than a HEAD
// request for each of its files that was used.
type census struct {
	src     *source
	walker  *walker
	running atomic.Bool

	// The remaining fields belong to the goroutine that has set running.
	records int64 // of the store, at the last count
	trees   []*bulkTree
}

// A bulkTree is the unit of revalidation.
type bulkTree struct {
	root     *dirlog.Dir
	used     atomic.Int64 // different bulk files that were used since usedFrom
	tooLarge atomic.Bool  // a listing found far more keys than are known, so the subdirectories are listed instead

	// The remaining fields belong to the census.
	subtree
	usedFrom time.Time
	listed   time.Time // when the last revalidation began
}

// A subtree summarizes the known entries below a directory.
type subtree struct {
	names  int64
	oldest time.Time // earliest verification of a bulk file that no tree further down covers
}

// wake starts a round, unless one has just run. Only lookups call it, so an idle mount does nothing.
func (c *census) wake() {
	s := c.src
	if s.Consistency.Mode != ModeAuto || s.Store.Records() <= minBulkFiles && s.bulk.files.Load() == 0 {
		return
	}
	if !c.running.CompareAndSwap(false, true) {
		return
	}
	s.tasks.Go(func() {
		defer c.running.Store(false)
		start := time.Now()
		if err := catchFault(func() error { return c.round(s.tasks.ctx) }); err != nil {
			s.Logger.Debug("cannot count the files of the dataset", "error", err)
		}
		_ = backoff.Sleep(s.tasks.ctx, max(s.maxAge.file/8, censusPause*time.Since(start))) // ends with the mount
	})
}

// round counts the names if they have changed, and starts the revalidations that are due.
func (c *census) round(ctx context.Context) error {
	if records := c.src.Store.Records(); records != c.records || slices.ContainsFunc(c.trees, c.isDue) {
		c.records = records
		if c.count(ctx) {
			c.count(ctx) // finds the trees of the new classes
		}
	}
	for _, t := range c.trees {
		started := c.isDue(t) && c.walker.revalidate(t, min(sharedPageAge, time.Since(*c.src.bulk.since.Load())))
		if started {
			t.listed = time.Now()
		}
		if started || time.Since(t.usedFrom) > BulkTTL {
			t.usedFrom = time.Now()
			t.used.Store(0)
		}
	}
	return ctx.Err()
}

// isDue reports whether t is used enough to list, and has entries that will expire soon.
func (c *census) isDue(t *bulkTree) bool {
	since := *c.src.bulk.since.Load()
	expiring := t.oldest.Before(since) || time.Since(t.oldest) > revalidationAge
	// A listing may leave entries unverified, for example if it fails.
	justListed := t.listed.After(since) && time.Since(t.listed) < sharedPageAge
	return expiring && !justListed && t.used.Load() > 2*t.names/namesPerToken && !c.walker.covers(t.root)
}

// A tally is one pass over the known names.
type tally struct {
	src   *source
	bulk  map[class]bool // according to the previous pass
	sizes map[class]int64
	trees []*bulkTree
	loose []*directory // directories with bulk files that are not in a tree yet
}

// count finds the bulk classes, and the trees of the classes that the previous call found. It reports whether the
// classes have changed.
func (c *census) count(ctx context.Context) (changed bool) {
	state := &c.src.bulk
	t := tally{src: c.src, sizes: make(map[class]int64)}
	if previous := state.classes.Load(); previous != nil {
		t.bulk = *previous
	}
	t.visit(ctx, stateOf(c.src.Store.Root()), true)
	c.trees = t.trees
	classes := make(map[class]bool)
	var files int64
	for class, size := range t.sizes {
		if size > minBulkFiles {
			classes[class] = true
			files += size
		}
	}
	state.classes.Store(&classes)
	state.files.Store(files)
	return !maps.Equal(classes, t.bulk)
}

// visit counts the entries below d. If isTop is set, no tree above d may include them.
func (t *tally) visit(ctx context.Context, d *directory, isTop bool) subtree {
	own := d.tree.Load()
	if own == nil || own.root != d.log {
		own = &bulkTree{root: d.log, usedFrom: time.Now()}
	}
	firstLoose := len(t.loose)
	sum := subtree{oldest: time.Now()}
	hasBulk := false
	for i := range d.log.Indexes {
		v := d.log.View(i, false)
		if v.Deleted || d.log.Current(i) != i {
			continue
		}
		sum.names++
		if t.addFile(d.log, v) {
			hasBulk = true
			if verified := d.log.Verified(i); !verified.IsZero() { // an invalidated name is left to its lookup
				sum.oldest = earlier(sum.oldest, verified)
			}
			if n := len(t.loose); n == firstLoose || t.loose[n-1] != d {
				t.loose = append(t.loose, d)
			}
		}
		if v.Kind != tree.Dir || ctx.Err() != nil {
			continue
		}
		if log := t.src.Store.Known(d.log.NodeID(i)); log != nil {
			below := t.visit(ctx, stateOf(log), own.tooLarge.Load())
			sum.names += below.names
			sum.oldest = earlier(sum.oldest, below.oldest)
			hasBulk = hasBulk || stateOf(log).hasBulk.Load()
		}
	}
	d.setHasBulk(hasBulk)
	if len(t.loose) == firstLoose || sum.names <= minBulkFiles && !isTop {
		return sum
	}
	own.subtree = sum
	t.trees = append(t.trees, own)
	for _, member := range append(t.loose[firstLoose:], d) {
		member.tree.Store(own)
	}
	t.loose = t.loose[:firstLoose]
	return subtree{names: sum.names, oldest: time.Now()}
}

// addFile counts a record of d in its class, and reports whether it is a bulk file.
func (t *tally) addFile(d *dirlog.Dir, v dirlog.View) bool {
	c, ok := t.src.classOf(d, v)
	if !ok {
		return false
	}
	if len(t.sizes) >= maxClasses && t.sizes[c] == 0 {
		maps.DeleteFunc(t.sizes, func(_ class, size int64) bool { return size < pageNames })
	}
	t.sizes[c]++
	return t.bulk[c]
}

// setHasBulk records whether d leads to bulk files. Their earlier uses no longer call for a listing of d.
func (d *directory) setHasBulk(hasBulk bool) {
	if d.hasBulk.Swap(hasBulk) || !hasBulk {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.usage.reset()
}
