package disk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// walk recounts usage one prefix at a time, removes partly created objects and, if sel is not nil,
// collects eviction candidates. Unreadable prefixes keep their previous or an estimated count. It
// fails if most are unreadable.
func (r *reclaimer) walk(ctx context.Context, sel *selections) error {
	r.walks.Lock()
	defer r.walks.Unlock()
	r.d.stats.Walks.Add(1)
	var unread []int
	err := r.d.store.eachPrefix(ctx, func(p int) error {
		err := r.walkPrefix(ctx, p, sel)
		if err != nil {
			unread = append(unread, p)
		}
		return err
	})
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if len(unread) > 0 {
		r.d.noteFailure()
	}
	if len(unread) > prefixes/2 {
		return fmt.Errorf("cannot read %d subdirectories: %w", len(unread), err)
	}
	if err != nil {
		r.d.log.Warn("cannot read some cache subdirectories", "subdirectories", len(unread), "error", err)
	}
	r.d.space.allCounted(unread)
	return nil
}

func (r *reclaimer) walkPrefix(ctx context.Context, p int, sel *selections) error {
	r.d.space.beginCount(p)
	seen := make(map[chunk.ObjectID]usage)
	err := r.d.store.eachName(ctx, p, func(dir FSFile, name string) error {
		id, kind, ok := parseName(name)
		switch {
		case !ok || int(id[0]) != p:
			return nil // ignore unrelated files
		case kind == metaSuffix:
			if err := r.visit(id, seen, sel); err != nil {
				r.d.log.Warn("cannot account for cached object", "object", id, "error", err)
			}
		default:
			if err := r.sweep(dir, id); err != nil {
				r.d.log.Warn("cannot remove partly created object", "object", id, "error", err)
			}
		}
		return nil
	})
	if err != nil {
		seen = nil // keep the previous count
	}
	r.d.space.endCount(seen)
	return err
}

// visit counts one object and offers it for eviction.
func (r *reclaimer) visit(id chunk.ObjectID, seen map[chunk.ObjectID]usage, sel *selections) error {
	m := measured{Candidate: evict.Candidate{ID: id}}
	err := r.measure(&m)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	seen[id] = m.use
	if sel != nil {
		r.offer(m, sel)
	}
	return nil
}

// measured is a walk's result for one object.
type measured struct {
	evict.Candidate
	use  usage
	mode fs.FileMode
}

// measure finds an object's usage and access time. For an open object it uses the last reported
// usage, because later updates are relative to that.
func (r *reclaimer) measure(m *measured) error {
	for {
		// Stat before checking the table. A writer that closes in between is recorded in
		// accounting.touched.
		meta, err := r.d.fs.Stat(r.d.store.metaPath(m.ID))
		if err != nil {
			return err
		}
		data, err := r.d.fs.Stat(r.d.store.dataPath(m.ID))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		m.LastUse, m.mode = meta.ModTime, meta.Mode
		r.d.files.mu.Lock()
		f := r.d.files.open[m.ID]
		if f != nil {
			m.InUse = f.refs > 0
			if used := f.lastUse.Load(); f.consumed.Load() || used > m.LastUse {
				m.LastUse = used
			}
		}
		r.d.files.mu.Unlock()
		if f == nil {
			m.use, err = r.d.usageFromDisk(m.ID, meta, data)
			return err
		}
		if f.measure(m) {
			return nil
		}
	}
}

// measure fills in an open object's usage. It returns false if the caller must retry.
func (f *File) measure(m *measured) bool {
	f.mu.Lock() // wait for any load, create or remove
	defer f.mu.Unlock()
	f.d.files.mu.Lock()
	current := f.d.files.open[f.id] == f
	f.d.files.mu.Unlock()
	if !current {
		return false
	}
	b := f.stored.Load()
	if b == nil {
		// Not loaded, or removed. Holding mu keeps it that way.
		meta, err := f.d.fs.Stat(f.d.store.metaPath(f.id))
		if err != nil {
			return false
		}
		data, _ := f.d.fs.Stat(f.d.store.dataPath(f.id))
		m.use, err = f.d.usageFromDisk(f.id, meta, data)
		return err == nil
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	m.use = b.use
	return true
}

// sweep removes an orphaned data file and temporary sidecar unless the object is in use.
func (r *reclaimer) sweep(dir FSFile, id chunk.ObjectID) error {
	_, err := dir.StatAt(id.String() + metaSuffix)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	f, ok := r.d.claim(id)
	if !ok {
		return nil
	}
	defer f.unclaim()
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

// claim closes an unreferenced object and locks it. Acquire blocks until unclaim, then reloads the
// object.
func (d *Dir) claim(id chunk.ObjectID) (*File, bool) {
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
		f.keptOverflow = old.keptOverflow
	}
	return f, true
}

func (f *File) unclaim() {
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
