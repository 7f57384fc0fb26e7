package dirlog

import "github.com/shardwell/shardwell/fuse/tree"

// Counts holds totals over directory entries.
type Counts struct {
	Files int64
	Dirs  int64 // excludes the root
	Bytes int64 // sum of file sizes
}

// Counts returns totals over the entries directly in d. It does not descend into subdirectories.
func (d *Dir) Counts() Counts {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	return d.counts
}

// TreeFiles returns the number of known files in and below d. Its cost is linear in the number of directories.
func (d *Dir) TreeFiles() (files int64) {
	d.store.mu.RLock()
	defer d.store.mu.RUnlock()
	for below := []*Dir{d}; len(below) > 0; {
		d = below[len(below)-1]
		below = below[:len(below)-1]
		if !d.vanished {
			files += d.counts.Files
			below = append(below, d.children...)
		}
	}
	return files
}

// add adds sign*o to c.
func (c *Counts) add(o Counts, sign int64) {
	c.Files += sign * o.Files
	c.Dirs += sign * o.Dirs
	c.Bytes += sign * o.Bytes
}

// counts returns the contribution of a current record.
func (v View) counts() Counts {
	switch v.Kind {
	case tree.File:
		return Counts{Files: 1, Bytes: v.Size}
	case tree.Dir:
		return Counts{Dirs: 1}
	}
	return Counts{} // deleted
}

// count updates the totals when a record in d supersedes node oldID. Replacing a directory removes
// its subtree permanently. The store must be locked.
func (s *Store) count(d *Dir, old, new Counts, oldID uint64) {
	new.add(old, -1)
	d.counts.add(new, 1)
	if !d.vanished {
		s.total.add(new, 1)
	}
	if old.Dirs == 0 {
		return
	}
	if below := s.byNode[oldID]; below != nil {
		s.vanish(below)
	}
}

// vanish removes a subtree from the totals. The store must be locked.
func (s *Store) vanish(d *Dir) {
	for below := []*Dir{d}; len(below) > 0; {
		d = below[len(below)-1]
		below = below[:len(below)-1]
		if d.vanished { // implies its descendants
			continue
		}
		d.vanished = true
		s.total.add(d.counts, -1)
		below = append(below, d.children...)
	}
}
