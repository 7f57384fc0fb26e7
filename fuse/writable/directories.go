package writable

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"syscall"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

// directories serves the requests that list a directory, make one or remove an entry.
type directories struct {
	*core
	listings *listings
}

// Mkdir creates a directory. Concurrent calls on different nodes may all succeed.
func (d directories) Mkdir(_ <-chan struct{}, in *gofuse.MkdirIn, name string, out *gofuse.EntryOut) gofuse.Status {
	return d.withName(&in.InHeader, name, "mkdir", func(ctx context.Context, key string) error {
		if err := d.origin.modify(func(w objstore.Namespace) error { return w.MakeDir(ctx, key+"/") }); err != nil {
			return err
		}
		n, err := d.nodes.create(key, tree.Dir)
		if err == nil {
			d.setCreator(n, in.Uid, in.Mode, in.Umask)
			d.setEntry(n, out)
		}
		return err
	})
}

// Unlink deletes a file. It first waits for any running upload of the file, because the upload would bring the file
// back. If the upload of a close is failing, that attempt is canceled.
func (d directories) Unlink(_ <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	return d.withName(h, name, "unlink", func(ctx context.Context, key string) error {
		n := d.nodes.find(key)
		if n == nil && kernel.IsResent(h) {
			return nil // the previous process has deleted the file
		}
		if n == nil {
			return syscall.ENOENT
		}
		n.unlinks.Add(1)
		n.content.Lock()
		n.unlinks.Add(-1)
		defer n.content.Unlock()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		_ = file{n, d.core}.settle(ctx) // an outdated version fails the deletion
		s := d.nodes.state(n)
		d.listings.take(h.NodeId, name)
		err := d.objects.deleteObject(ctx, h.NodeId, s, func(w objstore.Namespace) error {
			return d.objects.unlinkObject(ctx, w, s.info(), h.Pid)
		})
		if err == nil {
			d.nodes.update(n, unlink)
		}
		return err
	})
}

// Rmdir removes an empty directory.
func (d directories) Rmdir(_ <-chan struct{}, h *gofuse.InHeader, name string) gofuse.Status {
	return d.withName(h, name, "rmdir", func(ctx context.Context, key string) error {
		if err := d.checkEmpty(ctx, key+"/"); err != nil {
			return err
		}
		err := d.objects.removeFrom(ctx, h.NodeId, func(w objstore.Namespace) error {
			return w.RemoveDir(ctx, key+"/")
		})
		d.cfg.Cluster.Advance(d.ctx)
		if n := d.nodes.find(key); err == nil && n != nil {
			d.nodes.update(n, unlink)
		}
		return err
	})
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
	defer d.lockNode(in.NodeId)()
	s := d.nodes.state(d.nodes.get(in.NodeId))
	if !s.isDir() {
		return stale
	}
	d.listings.remove(in.NodeId, in.Fh) // a rewind must not need memory for two listings
	entries, err := d.entries(ctx, tree.DirPrefix(s.key))
	if err != nil {
		return d.cfg.Status(err, "list", s.key)
	}
	entries["."] = tree.Entry{Kind: tree.Dir}
	entries[".."] = tree.Entry{Kind: tree.Dir}
	list := make([]listed, 0, len(entries))
	for name, e := range entries {
		e.Name = name
		list = append(list, listed{Entry: e, offset: offsetOf(name)})
	}
	slices.SortFunc(list, func(a, b listed) int { return cmp.Compare(a.offset, b.offset) })
	return d.listings.put(in.NodeId, in.Fh, list)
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
