package disk

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// prefixes is the number of subdirectories of objects/, one for each first byte of an ID.
const prefixes = 256

// A recount is the usage that a walk has found so far. gauge.mu guards it.
type recount struct {
	prefix  int                      // being read
	done    usage                    // of the earlier prefixes
	changed map[chunk.ObjectID]usage // objects of prefix that the walk may have seen before their change
}

func (c *recount) change(id chunk.ObjectID, now, delta usage) {
	switch p := int(id[0]); {
	case p < c.prefix:
		c.done = c.done.plus(delta)
	case p == c.prefix:
		c.changed[id] = now
	}
}

// advance adds the objects that were seen in the current prefix, and moves to the next.
func (c *recount) advance(seen map[chunk.ObjectID]usage) {
	maps.Copy(seen, c.changed)
	for _, use := range seen {
		c.done = c.done.plus(use)
	}
	clear(c.changed)
	c.prefix++
}

// walk recounts usage, removes partly created objects and calls visit, if it is not nil, for the
// others. It leaves out unreadable subdirectories, and fails if most are. The caller must have the turn.
func (r *reclaimer) walk(ctx context.Context, visit func(measured)) error {
	g := &r.d.space
	r.d.stats.Walks.Add(1)
	count := &recount{changed: make(map[chunk.ObjectID]usage)}
	g.mu.Lock()
	g.recount = count
	g.mu.Unlock()
	unread := 0
	err := r.d.store.eachPrefix(ctx, func(p int) error {
		seen, err := r.walkPrefix(ctx, p, visit)
		if err != nil {
			unread++
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		count.advance(seen)
		return err
	})
	if err != nil && ctx.Err() == nil {
		r.d.log.Warn("cannot read cache subdirectories", "subdirectories", unread, "error", err)
		r.d.noteFailure()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.recount = nil
	if ctx.Err() != nil || unread > prefixes/2 {
		return cmp.Or(ctx.Err(), err)
	}
	g.cached = count.done
	g.counted = true
	return nil
}

func (r *reclaimer) walkPrefix(ctx context.Context, p int, visit func(measured)) (map[chunk.ObjectID]usage, error) {
	seen := make(map[chunk.ObjectID]usage)
	return seen, r.d.store.eachName(ctx, p, func(dir FSFile, name string) error {
		id, kind, ok := parseName(name)
		if !ok || int(id[0]) != p {
			return nil // ignore unrelated files
		}
		if kind != metaSuffix {
			if err := r.removeOrphans(dir, id); err != nil {
				r.d.log.Warn("cannot remove partly created object", "object", id, "error", err)
			}
			return nil
		}
		m, err := r.d.measure(id)
		seen[id] = m.use
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			r.d.log.Warn("cannot measure cached object", "object", id, "error", err)
		}
		if err == nil && visit != nil {
			visit(m)
		}
		return nil
	})
}

// measured is a walk's result for one object.
type measured struct {
	evict.Candidate
	use usage
}

// measure finds an object's usage and access time. For an open object it uses the last reported
// usage, because later updates are relative to that.
func (d *Dir) measure(id chunk.ObjectID) (m measured, err error) {
	meta, err := d.fs.Stat(d.store.metaPath(id))
	if err != nil {
		return m, err
	}
	m.ID = id
	m.LastUse = meta.ModTime
	var b *blockFile
	d.files.mu.Lock()
	if f := d.files.open[id]; f != nil {
		b = f.stored.Load()
		m.InUse = f.refs > 0
		if used := f.lastUse.Load(); f.consumed.Load() || used > m.LastUse {
			m.LastUse = used
		}
	}
	d.files.mu.Unlock()
	if b == nil {
		m.use = d.usageFromDisk(id, meta)
		return m, nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	m.use = b.use
	return m, nil
}

// findVictims refills the eviction queues and counts pinned data. Over a limit, it settles for the
// unpinned objects that it has found after urgentWalkTime. IDs are hashes, so those are a fair sample.
func (r *reclaimer) findVictims(ctx context.Context) {
	r.victimsCurrent.Store(true)
	start := time.Now()
	copies := r.newSelection()
	owned := r.newSelection()
	var pinned Amount
	walkCtx, stop := context.WithCancel(ctx)
	defer stop()
	err := r.walk(walkCtx, func(m measured) {
		m.InUse = m.InUse || r.d.space.isLent(m.ID)
		if r.offer(m, copies, owned) == evict.Pinned {
			pinned = pinned.Plus(m.use.owned())
		} else if !m.InUse && time.Since(start) > urgentWalkTime && r.d.space.read().overLimit {
			stop()
		}
	})
	r.copies.list = copies.Victims()
	r.owned.list = owned.Victims()
	r.fresh = true
	if ctx.Err() != nil {
		r.victimsCurrent.Store(false) // the lists may lack the best victims
	}
	if err != nil {
		r.owned.list = slices.DeleteFunc(r.owned.list, func(c evict.Candidate) bool { return c.Class == evict.Pinned })
		return
	}
	r.d.space.mu.Lock()
	defer r.d.space.mu.Unlock()
	r.d.space.pinned = pinned
}

// newSelection returns an empty selection of a size that suits the number of cached files.
func (r *reclaimer) newSelection() *evict.Selection {
	files := r.d.space.read().cached.total.Inodes
	return evict.NewSelection(int(min(max(files/victimShare, minSpareVictims), maxSpareVictims)))
}

// offer submits an object's copies and its owned part as eviction candidates, and returns its class.
func (r *reclaimer) offer(m measured, copies, owned *evict.Selection) evict.Class {
	c := m.Candidate
	c.Class = evict.Copy
	hasCopies := m.use.copies.positive()
	if hasCopies {
		copies.Offer(c)
	}
	if !m.use.owned().positive() {
		return c.Class
	}
	c.Class = evict.Idle
	if p := r.d.cfg.Policy; p != nil {
		obj, err := r.d.store.identity(c.ID)
		if err != nil {
			return c.Class // removed or damaged
		}
		c.Class, c.Rank = p.Classify(obj, c.ID)
		if c.Class > evict.Stale && !hasCopies && !r.ownsAny(obj, c.ID) {
			c.Class = evict.Copy // ownership has moved, but the new owner may still need it
		}
	}
	owned.Offer(c)
	if c.Class <= evict.Stale { // counted as owned, so evicting it relieves either shortage
		copies.Offer(c)
	}
	return c.Class
}

// ownsAny reports whether this node owns any chunk of an object.
func (r *reclaimer) ownsAny(obj chunk.Object, id chunk.ObjectID) bool {
	perChunk := r.d.cfg.Geometry.BlocksPerChunk()
	for first := uint32(0); first < r.d.cfg.Geometry.Blocks(obj.Size); first += perChunk {
		if r.d.cfg.Policy.Owns(obj, id, first) {
			return true
		}
	}
	return false
}

// removeOrphans removes an orphaned data file and temporary sidecar unless the object is in use.
func (r *reclaimer) removeOrphans(dir FSFile, id chunk.ObjectID) error {
	_, err := dir.StatAt(id.String() + metaSuffix)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, ok := r.d.lockIdle(id)
	if !ok {
		return nil
	}
	defer f.unlockIdle()
	if _, err := dir.StatAt(id.String() + metaSuffix); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, name := range [...]string{r.d.store.metaPath(id) + tempSuffix, r.d.store.dataPath(id)} {
		if err := r.d.fs.Remove(name); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}
	return nil
}

// lockIdle closes an unreferenced object and locks it. Acquire blocks until unlockIdle, then reloads the
// object.
func (d *Dir) lockIdle(id chunk.ObjectID) (*File, bool) {
	d.files.mu.Lock()
	if d.files.closed {
		d.files.mu.Unlock()
		return nil, false
	}
	old := d.files.open[id]
	if old != nil {
		if old.refs > 0 {
			d.files.mu.Unlock()
			return nil, false
		}
		d.files.idle.remove(old)
	}
	f := &File{d: d, id: id, refs: 1}
	f.mu.Lock()
	d.files.open[id] = f
	d.files.mu.Unlock()
	if old != nil {
		f.lastUse.Store(old.lastUse.Load())
		old.closeFiles()
	}
	return f, true
}

func (f *File) unlockIdle() {
	f.mu.Unlock()
	f.release(f.lastUse.Load())
}

// parseName splits a file name under objects/ into ID and suffix.
func parseName(name string) (id chunk.ObjectID, kind string, ok bool) {
	i := strings.IndexByte(name, '.')
	if i < 0 {
		return id, "", false
	}
	kind = name[i:]
	switch kind {
	case dataSuffix, metaSuffix, metaSuffix + tempSuffix:
	default:
		return id, "", false
	}
	id, err := chunk.ParseObjectID(name[:i])
	return id, kind, err == nil && id.String() == name[:i]
}
