package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// The daemon does not see I/O errors in passthrough reads, and the page cache can hide a dead disk
// for hours. Direct probes detect one with a small O_DIRECT read.
const (
	directProbeInterval = 5 * time.Second
	directProbeBytes    = directAlignBytes // above smallIOBytes, so timeoutFS uses an aligned buffer
	directProbePoints   = 6                // one failure makes the disk unstable, four take it down
)

// probeDirect reports whether a pseudo-random part of the file is readable. It skips the read if a
// probe succeeded recently.
func (b *blockFile) probeDirect() bool {
	f := b.f
	d := f.d
	parts := f.obj.Size / directProbeBytes
	if last := d.probedAt.Load(); d.noDirect.Load() || parts == 0 ||
		(last > 0 && time.Since(d.opened)-time.Duration(last) < directProbeInterval) {
		return true
	}
	part := int64(uint64(d.stats.DirectProbes.Add(1)) * 0x9e3779b97f4a7c15 % uint64(parts))
	switch err := d.readDirect(d.store.dataPath(f.id), part*directProbeBytes); {
	case errors.Is(err, unix.EINVAL), errors.Is(err, unix.EOPNOTSUPP):
		d.noDirect.Store(true) // O_DIRECT is unsupported
	case errors.Is(err, unix.ENOENT): // unlinked; not a disk fault
	case err != nil:
		d.log.Warn("direct read probe of the cache disk failed", "object", f.obj.URI(), "error", err)
		if !errors.Is(err, ErrHung) { // hangs are already counted
			for range directProbePoints {
				d.noteFailure()
			}
		}
		return false
	}
	d.probedAt.Store(int64(time.Since(d.opened)))
	return true
}

// readDirect reads directProbeBytes at off, bypassing the page cache.
func (d *Dir) readDirect(name string, off int64) error {
	file, err := d.fs.OpenFile(name, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	buf, err := d.scratch.Get(context.Background()) // buffers are held for one read only
	if err != nil {
		return err
	}
	defer d.scratch.Put(buf)
	if n, err := file.ReadAt(buf[:directProbeBytes], off); n < directProbeBytes {
		return fmt.Errorf("%d bytes of %d: %w", n, directProbeBytes, err)
	}
	return nil
}

// probePassthrough probes one file that is open for passthrough, if any.
func (d *Dir) probePassthrough() {
	d.files.mu.Lock()
	var f *File
	for _, o := range d.files.open { // random order
		if o.refs > 0 && o.passthrough.Load() {
			f = o
			f.refs++
			break
		}
	}
	d.files.mu.Unlock()
	if f == nil {
		return
	}
	if b := f.stored.Load(); b != nil && !f.discarded.Load() {
		b.probeDirect()
	}
	f.Release()
}

// Check tests a disk that may have failed while the cache was not using it. It repeats the test while that gives I/O
// errors, so a dead disk is [Down] afterwards.
func (d *Dir) Check() {
	for range downPoints {
		err := d.store.tryDisk()
		if errors.Is(err, unix.EROFS) {
			d.noteReadOnly()
		}
		if !errors.Is(err, unix.EIO) {
			return
		}
		d.noteFailure()
	}
}
