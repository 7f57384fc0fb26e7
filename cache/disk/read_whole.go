package disk

import (
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// errNeedsFile means that only a [File] can handle an object, because it is large, damaged or has state to update.
var errNeedsFile = errors.New("the object must be opened")

// ReadWhole calls [Dir.ReadWhole] on the object's directory. An empty set returns [ErrNoDisk].
func (s *Set) ReadWhole(obj chunk.Object, id chunk.ObjectID, owned bool, buf []byte) (chunk.Block, error) {
	if len(s.dirs) == 0 {
		return chunk.Block{}, ErrNoDisk
	}
	return s.DirFor(id).ReadWhole(obj, id, owned, buf)
}

// ReadWhole reads and verifies an object that is stored in its sidecar, and records the use, all in one timed call. buf
// must be a buffer of [Config.Arena], and the block's data is a part of it. An absent object gives an empty block.
//
// ReadWhole changes nothing else and counts no failure. After an error, the caller must use [Dir.Acquire], which finds
// the cause, and must not reuse buf, because a call that timed out may still write to it.
func (d *Dir) ReadWhole(obj chunk.Object, id chunk.ObjectID, owned bool, buf []byte) (chunk.Block, error) {
	l := newLayout(obj, d.cfg.Geometry)
	if !l.inline() || l.end > int64(len(buf)) || d.State() != Normal || d.files.isOpen(id) {
		return chunk.Block{}, errNeedsFile
	}
	sidecar := buf[:l.end]
	name := d.store.metaPath(id)
	err := d.withBuffer(buf, func(fsys FS) error { return readSidecar(fsys, name, sidecar, modeOf(owned)) })
	if errors.Is(err, fs.ErrNotExist) {
		return chunk.Block{}, nil
	}
	if err != nil {
		return chunk.Block{}, err
	}
	stored, storedLayout, _, err := parseHeader(sidecar, d.cfg.Geometry)
	if err != nil || storedLayout != l || parseMark(sidecar) != evict.Unmarked || stored.ID() != id {
		return chunk.Block{}, errNeedsFile
	}
	block, ok := inlineBlock(sidecar, l)
	if !ok {
		return chunk.Block{}, errNeedsFile
	}
	d.stats.ReadBytes.Add(obj.Size)
	d.stats.VerifiedBytes.Add(obj.Size)
	return block, nil
}

// withBuffer runs calls that write to buf under one timeout. It keeps a reference to buf until they have ended.
func (d *Dir) withBuffer(buf []byte, calls func(FS) error) error {
	g := d.timeouts
	if g == nil {
		return calls(d.fs)
	}
	if !g.retain(buf) {
		return errNeedsFile
	}
	release := func() { g.releaseShared(buf) }
	err := g.do("read", func() error { return calls(g.fs) }, release)
	if !errors.Is(err, ErrHung) || errors.Is(err, errNotTried) {
		release()
	}
	return err
}

// readSidecar fills p from a sidecar that has exactly that size and the given mode, and sets its time of last use.
func readSidecar(fsys FS, name string, p []byte, mode fs.FileMode) error {
	f, err := fsys.OpenFile(name, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil || st.Size != int64(len(p)) || st.Mode != mode {
		return errNeedsFile
	}
	if _, err := f.ReadAt(p, 0); err != nil {
		return errNeedsFile
	}
	_ = f.SetTimes(time.Now()) // it only orders eviction
	return nil
}
