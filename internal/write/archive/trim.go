package archive

import (
	"cmp"
	"context"
	"errors"
	"io/fs"

	"github.com/shardwell/shardwell/base/backoff"
)

const (
	// maxObsoleteFiles bounds the inodes that a queue keeps beyond those of the directory's own files, and
	// the memory for measuring them. It allows about ten checkpoints of 10,000 ranks that rename a few files.
	maxObsoleteFiles = 1 << 19
	// trimWindows is the number of windows that a trim takes from each listing. It keeps only their names.
	trimWindows = 16
	// maxTrimPasses keeps a job that deletes files all the time from stopping the copy.
	maxTrimPasses = 10
)

// A usage adds up the entries of a queue. A link is obsolete if the directory no longer has the file
// under that name.
type usage struct {
	size
	obsoleteFiles int
	heldBytes     int64          // of the files that only obsolete links keep
	links         map[uint64]int // obsolete ones so far, by inode, for files that have others
}

func (u *usage) add(q *queue, e *entry) error {
	u.Changes++
	u.Bytes += e.Size
	u.Oldest = min(cmp.Or(u.Oldest, e.Time), e.Time)
	if !e.isMade || u.obsoleteFiles > maxObsoleteFiles {
		return nil
	}
	files, err := listFiles(q.root, e.path(dataName))
	if len(files) == 0 {
		u.obsoleteFiles++
	}
	for _, f := range files {
		p, err := q.find(e.Name(), f)
		if err != nil {
			return err
		}
		if p == present {
			continue
		}
		u.obsoleteFiles++
		u.links[f.inode()]++
		if u.links[f.inode()] == f.links() {
			u.heldBytes += f.Size()
			delete(u.links, f.inode())
		}
	}
	return err
}

// measure publishes the size of the queue, and asks for a trim if the queue holds too much. It may use
// half of the space that would otherwise be free.
func (l *leader) measure(ctx context.Context) error {
	u := usage{links: make(map[uint64]int)}
	err := forEachName(l.root, changesDir, func(name string) error {
		if stampOf(name) == 0 {
			return nil
		}
		e, _ := l.read(name) // the copy reports a damaged entry
		if e != nil {
			_ = u.add(l.queue, e) // one file that cannot be examined must not hide the others
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	free, err := l.freeBytes()
	if err != nil {
		return err
	}
	isOver := u.heldBytes > min(free, cmp.Or(l.LimitBytes, free)) || u.obsoleteFiles > maxObsoleteFiles
	return l.update(ctx, func(s *status) {
		s.size = u.size
		s.Trim = s.Trim || isOver
	})
}

// A trimmer removes the obsolete links of a queue, so that the archive skips to the directory's current
// content.
//
// A job replaces a marker before it deletes the data that the marker names, and the marker's entry follows
// those of the data. A pass therefore goes from the oldest entry to the very end of the queue: if it drops
// the data, it later finds the marker obsolete too.
type trimmer struct {
	*leader
	examined  string // the last entry of the previous pass
	isPruning bool   // this pass has found a file deleted that the previous one may have kept
	lost      int    // links that have been dropped
}

// trim repeats its passes while a checkpoint is being deleted. Otherwise it could keep a marker inside a
// directory whose data is already gone.
func (l *leader) trim(ctx context.Context) error {
	t := &trimmer{leader: l}
	for pass := range maxTrimPasses {
		if err := t.pass(ctx); err != nil {
			return err
		}
		if pass > 0 && !t.isPruning {
			break
		}
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	if t.lost > 0 {
		l.worker.service.cfg.Logger.Error("dropped deleted and overwritten files that the archive does not have",
			"archive", l.uri(), "files", t.lost, "first", l.worker.current().Gap)
	}
	if err := syncDir(l.root, changesDir); err != nil {
		return err
	}
	_ = l.createReserve() // the trim may have freed too little
	return l.update(ctx, func(s *status) { s.Trim = false })
}

func (t *trimmer) pass(ctx context.Context) error {
	t.isPruning = false
	limit := trimWindows * t.worker.service.window
	last := ""
	for {
		names, _, err := t.page(last, limit)
		if err != nil {
			return err
		}
		isEnd := len(names) < limit
		for _, name := range names {
			dropped, err := t.trimEntry(ctx, name)
			if err != nil {
				return err
			}
			isEnd = isEnd && !dropped
			last = name
		}
		if isEnd {
			t.examined = last
			return nil
		}
	}
}

// trimEntry reports whether it has dropped a file.
func (t *trimmer) trimEntry(ctx context.Context, name string) (dropped bool, err error) {
	e, err := t.resolve(ctx, name)
	if errors.Is(err, errPurged) {
		lost := name
		if e != nil {
			lost = e.Name()
		}
		if err := cmp.Or(t.noteLoss(ctx, lost), t.checkLease()); err != nil {
			return false, err
		}
		return true, t.remove(name)
	}
	if e == nil || err != nil {
		return false, ignore(err, errDamaged) // the copy stops there
	}
	files, err := listFiles(t.root, e.path(dataName))
	if err != nil {
		return false, err
	}
	data, markers := splitMarkers(files)
	var obsolete []file
	for _, f := range append(data, markers...) {
		p, err := t.find(e.Name(), f)
		if err != nil {
			return false, err
		}
		if p == present {
			continue
		}
		obsolete = append(obsolete, f)
		t.isPruning = t.isPruning || p == missing && name <= t.examined
		if err := t.noteLoss(ctx, e.Name()+f.suffix); err != nil {
			return false, err
		}
	}
	if err := errors.Join(ctx.Err(), t.checkLease()); err != nil {
		return false, err
	}
	if len(obsolete) == len(files) {
		return len(files) > 0, t.remove(name)
	}
	for _, f := range obsolete {
		err = errors.Join(err, ignore(t.root.Remove(e.path(dataName)+f.suffix), fs.ErrNotExist))
	}
	return len(obsolete) > 0, err
}

// noteLoss durably records the gap before a link is removed.
func (t *trimmer) noteLoss(ctx context.Context, name string) error {
	t.lost++
	if t.worker.current().Gap != "" {
		return nil
	}
	return t.update(ctx, func(s *status) { s.Gap = cmp.Or(s.Gap, name) })
}
