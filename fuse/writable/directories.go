package writable

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"
	"syscall"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// directories serves the requests that list a directory, make one or remove an entry.
type directories struct {
	*core
	listings *listings
}

// Mkdir creates a directory. Of several mounts that do so at once, the origin or the journal lets one succeed.
func (d directories) Mkdir(_ <-chan struct{}, in *gofuse.MkdirIn, name string, out *gofuse.EntryOut) gofuse.Status {
	return d.withName(&in.InHeader, name, "mkdir", func(ctx context.Context, key string) error {
		defer d.announce(key)
		if err := d.claimDir(ctx, &in.InHeader, key); err != nil {
			return err
		}
		n, err := d.nodes.create(key, tree.Dir)
		if err != nil {
			return err
		}
		before := d.nodes.state(n)
		d.setCreator(n, in.Uid, in.Mode, in.Umask)
		if mode := d.nodes.state(n).Mode; before.isHiddenBy(mode) { // the directory is still empty
			err = d.storeMode(ctx, before, mode)
		}
		if err != nil {
			d.nodes.forget(before.ID, 1)
			return err
		}
		d.setEntry(n, out)
		return nil
	})
}

func (d directories) claimDir(ctx context.Context, h *gofuse.InHeader, key string) error {
	if looked, _ := d.misses.Peek(key); looked.isArriving {
		if err := d.clearArrival(ctx, key); err != nil {
			return err
		}
		e, err := d.origin.stat(ctx, key)
		if err != nil || e.Kind != 0 {
			return cmp.Or(err, error(syscall.EEXIST))
		}
	}
	claim := objstore.Claim{ID: fmt.Sprint(d.holderID(), kernel.RequestID(h)), IsRepeat: kernel.IsResent(h)}
	err := d.origin.modify(func(w objstore.Namespace) error { return w.ClaimDir(ctx, key+"/", claim) })
	switch {
	case !errors.Is(err, objstore.ErrChanged):
		return err
	case claim.IsRepeat && !d.cfg.Bucket.IsObjectStore():
		return nil
	}
	return syscall.EEXIST
}

// Unlink deletes a file. It first waits for any running upload of the file, because the upload would bring the file
// back. If the upload of a close is failing, that attempt is canceled.
func (d directories) Unlink(_ <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	defer d.followNames()
	return d.withName(h, name, "unlink", func(ctx context.Context, key string) error {
		n := d.nodes.find(key)
		if n == nil && kernel.IsResent(h) {
			return nil // the previous process has deleted the file
		}
		if n == nil {
			return syscall.ENOENT
		}
		began := time.Now()
		d.removeAhead(h, strings.TrimSuffix(key, name), name)
		n.unlinks.Add(1)
		n.content.Lock()
		n.unlinks.Add(-1)
		defer n.content.Unlock()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		d.listings.take(h.NodeId, name)
		err := file{n, d.core}.remove(ctx, h, d.removerFor(h))
		d.announce(key)
		d.noteRemoval(h.Pid, began, err)
		return err
	})
}

// remove deletes the object of the file, and takes the name from its node.
func (f file) remove(ctx context.Context, h *gofuse.InHeader, from remover) error {
	_ = f.settle(ctx) // an outdated version fails the deletion
	s := f.current()
	if err := f.fs.fence(ctx, h.Pid, nil); err != nil && s.version.exists() {
		return err
	}
	e, current, err := f.fs.takeFile(ctx, h, f.node)
	if err != nil {
		return err
	}
	defer e.end()
	s.adopt(current.Info)
	kept, err := f.keepOpen(ctx)
	if err != nil {
		return err
	}
	err = f.fs.objects.deleteObject(ctx, from, h.NodeId, s, func(w objstore.Namespace) error {
		return f.fs.objects.unlinkObject(ctx, w, s.info(), current, h.Pid)
	})
	isGone := errors.Is(err, objstore.ErrNotExist)
	if err != nil && !(isGone && (s.local() || kernel.IsResent(h))) {
		f.fs.dropKept(kept)
		return err
	}
	f.unlinkKeeping(kept)
	f.fs.followJoined(s.key, unlink)
	return nil
}

// Rmdir removes an empty directory.
func (d directories) Rmdir(_ <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	return d.withName(h, name, "rmdir", func(ctx context.Context, key string) (err error) {
		began := time.Now()
		defer func() { d.noteRemoval(h.Pid, began, err) }()
		from := d.removerFor(h)
		e, err := d.exclude(ctx, key)
		if err != nil {
			return err
		}
		defer e.end()
		var marker objstore.Target
		var finding errgroup.Group
		finding.Go(func() (err error) {
			marker, err = d.findMarker(ctx, key+"/")
			return err
		})
		err = d.empty(ctx, key, !kernel.IsResent(h))
		if err := cmp.Or(err, finding.Wait()); err != nil {
			return err
		}
		err = from(ctx, h.NodeId, func(w objstore.Namespace) error {
			return w.RemoveDir(ctx, key+"/", marker)
		})
		d.announceRemovedDir(key)
		if n := d.nodes.find(key); err == nil && n != nil {
			d.nodes.update(n, unlink)
		}
		return err
	})
}

// empty removes the hidden objects of a directory that has no entries, and otherwise returns ENOTEMPTY. With mustExist,
// it returns ENOENT if the directory is gone.
func (d directories) empty(ctx context.Context, key string, mustExist bool) error {
	found, err := d.checkEmpty(ctx, key+"/")
	if err != nil {
		return err
	}
	if mustExist && !found.exists { // a file system lists nothing in an empty directory
		if err := d.checkDir(ctx, key); err != nil {
			return err
		}
	}
	for _, dir := range found.arriving {
		if dir == key+"/" {
			return syscall.ENOTEMPTY
		}
		if err := d.clearArrival(ctx, strings.TrimSuffix(dir, "/")); err != nil {
			return err
		}
	}
	if len(found.arriving) > 0 { // a rename may have ended meanwhile
		found, err = d.checkEmpty(ctx, key+"/")
	}
	if err == nil {
		err = d.moveKeptOut(key)
	}
	if err != nil {
		return err
	}
	return d.sweep(ctx, key+"/", found)
}

// checkDir returns ENOENT if another mount has removed or renamed a directory.
func (c *core) checkDir(ctx context.Context, key string) error {
	page, err := c.origin.firstPage(ctx, key+"/")
	if err == nil && len(page.Objects)+len(page.Prefixes) == 0 {
		return syscall.ENOENT
	}
	return err
}

// OpenDir allocates a directory handle.
func (d directories) OpenDir(_ <-chan struct{}, _ *gofuse.OpenIn, out *gofuse.OpenOut) gofuse.Status {
	out.Fh = d.cfg.State.NextHandle()
	return gofuse.OK
}

// ReleaseDir frees a directory handle.
func (d directories) ReleaseDir(in *gofuse.ReleaseIn) { d.listings.remove(in.NodeId, in.Fh) }

// FsyncDir waits until acknowledged deletions are durable. Other changes are already durable when they are
// acknowledged.
func (d directories) FsyncDir(_ <-chan struct{}, in *gofuse.FsyncIn) gofuse.Status {
	return d.cfg.Status(d.cfg.writeBehind().Flush(d.ctx), "fsync", d.nodes.state(d.nodes.get(in.NodeId)).key)
}

// WaitDir fetches the listing from which ReadDir serves entries. An entry's offset is a hash of its name, so offsets
// stay valid even if the daemon restarts and the directory has changed.
func (d directories) WaitDir(ctx context.Context, in *gofuse.ReadIn) gofuse.Status {
	if d.listings.get(in.Fh) != nil && in.Offset != 0 {
		return gofuse.OK
	}
	defer d.scans.noteListing(in.Pid, time.Now())
	defer d.lockNode(in.NodeId)()
	s := d.nodes.state(d.nodes.get(in.NodeId))
	if !s.isDir() {
		return stale
	}
	d.listings.remove(in.NodeId, in.Fh) // a rewind must not need memory for two listings
	dir := tree.DirPrefix(s.key)
	var found remains
	entries, err := d.entries(ctx, d.originForListing(ctx, in.Pid, dir), dir, &found)
	if err != nil {
		return d.cfg.Status(err, "list", s.key)
	}
	d.collectKept(found.transient)
	entries["."] = tree.Entry{Kind: tree.Dir}
	entries[".."] = tree.Entry{Kind: tree.Dir}
	list := make([]listed, 0, len(entries))
	for name, e := range entries {
		e.Name = name
		list = append(list, listed{Entry: e, offset: offsetOf(name)})
	}
	slices.SortFunc(list, func(a, b listed) int { return cmp.Compare(a.offset, b.offset) })
	status := d.listings.put(in.NodeId, in.Fh, list)
	if status.Ok() && d.cfg.Bucket.IsObjectStore() {
		d.scans.begin(dir, list)
		d.removeAhead(&in.InHeader, dir, "")
	}
	return status
}

// ReadDir returns the entries after an offset.
func (d directories) ReadDir(_ <-chan struct{}, in *gofuse.ReadIn, out *gofuse.DirEntryList) gofuse.Status {
	list := d.listings.get(in.Fh)
	for i := sort.Search(len(list), func(i int) bool { return list[i].offset > in.Offset }); i < len(list); i++ {
		e := gofuse.DirEntry{Name: list[i].Name, Mode: syscall.S_IFREG, Off: list[i].offset}
		if list[i].Kind == tree.Dir {
			e.Mode = syscall.S_IFDIR
		} else if list[i].Size == objstore.LinkBytes {
			e.Mode = 0 // DT_UNKNOWN, because only a lookup tells a link from a file
		}
		if !out.AddDirEntry(e) {
			break
		}
	}
	return gofuse.OK
}
