package writable

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"path"
	"slices"
	"syscall"

	"github.com/shardwell/shardwell/fuse/writable/lease"
	"github.com/shardwell/shardwell/objstore"
)

// An open file outlasts its name. Before a mount deletes or replaces the object of one, it keeps the content: in a
// staging file, or as a transient object beside the name.

// maxDownloadedBytes is the size up to which a download is preferred. It takes about as long as a copy at the origin.
const maxDownloadedBytes = 64 << 20

// The purposes of a kept object and of its lease. If the lease expires, any mount may delete the object.
const (
	forOpenFile = "kept"
	forKeeping  = "keeping"
)

func keepingKey(kept string) string { return objstore.TransientKey(kept, forKeeping) }

// Readers says how the programs that have a file open for reading only get its content.
type Readers uint8

// The kinds of readers.
const (
	NoReaders          Readers = iota
	ServedReaders              // through the daemon
	PassthroughReaders         // from a cache file, which the kernel keeps open
)

// keepOpen preserves the content of a file that is about to lose its name, if a program can still read it. If the
// result has a key, the caller must pass it to unlinkKeeping or dropKept.
func (f file) keepOpen(ctx context.Context) (kept objstore.Info, err error) {
	s := f.current()
	isOpen := len(f.writers) > 0 || f.writeHandles() > 0 || f.fs.cfg.Readers(s.ID) == ServedReaders
	if !isOpen || f.staged != nil || s.StoredSize == 0 || s.isLost() {
		return kept, nil
	}
	download := func() error { return f.stageStored() }
	copyAside := func() (err error) {
		kept, err = f.fs.objects.copyBeside(ctx, s.info(), s.key)
		return err
	}
	first, second := download, copyAside
	if s.StoredSize > maxDownloadedBytes {
		first, second = second, first
	}
	firstErr := first()
	if firstErr == nil {
		return kept, nil
	}
	err = second()
	if err == nil {
		return kept, nil
	}
	found, findErr := f.fs.objects.findObject(ctx, s.key)
	if findErr == nil && !f.fs.cfg.hasVersion(s, found.ETag) {
		return objstore.Info{}, nil // another mount has replaced the file already
	}
	return objstore.Info{}, errors.Join(firstErr, err)
}

// copyBeside copies a version to a new transient object in the directory of the key beside.
func (o objectWriter) copyBeside(ctx context.Context, version objstore.Info, beside string) (objstore.Info, error) {
	w, writerErr := o.cfg.Backend.Origin()
	sources, locateErr := o.cfg.writeBehind().Locate(ctx, version)
	if err := cmp.Or(writerErr, locateErr); err != nil {
		return objstore.Info{}, err
	}
	dir, _ := path.Split(beside)
	key := objstore.TransientKey(dir+rand.Text(), forOpenFile)
	var kept objstore.Info
	err := o.awaitLease(ctx, keepingKey(key))
	if err == nil {
		kept, err = copyAtOrigin(ctx, w, sources, version.Key, key)
	}
	if err != nil {
		o.releaseLease(keepingKey(key), 0)
	}
	return kept, err
}

// unlinkKeeping records that the file has lost its name. kept is the result of keepOpen.
func (f file) unlinkKeeping(kept objstore.Info) {
	f.fs.endClaim(f.node, 0)
	if kept.Key != "" {
		f.closeReader()
	}
	f.update(func(s *state) {
		unlink(s)
		if kept.Key != "" {
			s.key = kept.Key
			s.version = versionOf(kept.ETag)
			s.name = nameKept
		}
	})
}

// dropKept deletes a result of keepOpen in the background. What it misses is left to collectKept.
func (c *core) dropKept(kept objstore.Info) {
	if kept.Key == "" {
		return
	}
	c.background.Go(func() {
		ctx, cancel := context.WithTimeout(c.rescueCtx, rescueTimeout)
		defer cancel()
		w, err := c.cfg.Backend.Origin()
		if err == nil {
			err = w.Delete(ctx, kept.Key, "", objstore.AnyObject)
		}
		if err != nil {
			c.cfg.Logger.Warn("cannot delete the copy of a removed file", "key", kept.Key, "error", err)
		}
		c.cfg.Backend.Removed(kept)
		c.releaseLease(keepingKey(kept.Key), 0)
	})
}

// endKeeping deletes the transient object of a file that nobody has open any more.
func (f file) endKeeping() {
	if s := f.current(); s.name == nameKept {
		f.fs.dropKept(s.info())
		f.update(func(s *state) { s.name = nameUnlinked })
	}
}

// collectKept deletes, in the background, the kept objects among keys whose mount is gone.
func (c *core) collectKept(keys []string) {
	keys = slices.DeleteFunc(keys, func(key string) bool { return !objstore.IsTransientFor(key, forOpenFile) })
	if len(keys) == 0 || !c.collecting.TryLock() {
		return
	}
	c.background.Go(func() {
		defer c.collecting.Unlock()
		for _, key := range keys {
			err := c.leases.With(c.ctx, keepingKey(key), func(l *lease.Lease) error {
				if l.Epoch() != 0 { // this mount holds it
					return syscall.EBUSY
				}
				return l.Hold(c.ctx, whole)
			})
			if err == nil {
				c.dropKept(objstore.Info{Key: key})
			}
		}
	})
}

// moveKeptOut downloads the kept objects of a directory that is about to be removed or renamed. Elsewhere in the
// bucket, another policy could apply to them.
func (c *core) moveKeptOut(dir string) error {
	for _, n := range c.nodes.keptFiles() {
		if !isWithin(c.nodes.state(n).key, dir) {
			continue
		}
		n.content.Lock()
		err := file{n, c}.downloadKept()
		n.content.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}

func (f file) downloadKept() error {
	if f.current().name != nameKept {
		return nil
	}
	err := f.stageStored()
	if isOutdated(err) { // another mount has removed it
		return nil
	}
	if err == nil {
		f.endKeeping()
	}
	return err
}

func (t *table) keptFiles() []*node {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.kept))
}
