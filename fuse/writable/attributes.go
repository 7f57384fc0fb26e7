package writable

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/fuse/writable/staging"
)

// attributes serves the requests that read or set attributes.
type attributes struct{ *core }

// GetXAttr reports the upload progress through [ProgressXattr]. It supports no other attribute.
func (a attributes) GetXAttr(_ <-chan struct{}, h *gofuse.InHeader, attr string, dest []byte) (uint32, gofuse.Status) {
	text, ok := strings.CutPrefix(attr, ProgressXattr+".")
	end, err := strconv.ParseUint(text, 10, 64)
	if attr != ProgressXattr && (!ok || err != nil) {
		return 0, gofuse.ENOTSUP
	}
	if attr == ProgressXattr {
		a.requestSync()
	}
	waiting := a.Waiting()
	unattended := a.countAwaited() + a.cfg.Abandoned() + int(a.unattended.Load()) // work moves in this order
	p, err := a.cfg.writeBehind().Progress(a.cfg.Context(h), end)
	if err != nil {
		return 0, a.cfg.Status(err, "sync", a.cfg.Prefix)
	}
	if unstored := max(waiting.Files, unattended); unstored > 0 {
		p.Changes += unstored
		p.End = 0 // they have no position yet
	}
	p.Error = cmp.Or(waiting.String(), p.Error)
	lost := a.nodes.state(a.root()).Losses
	if p.Changes > 0 {
		lost = 0
	}
	if lost > 0 {
		p.Changes = 1
		p.Fatal = fmt.Sprintf("files not saved since the last sync: %d; %s", lost,
			cmp.Or(a.losses.describe(int(lost)), "see the node's log, which names the copies in "+UnsavedDir))
	}
	value, _ := json.Marshal(p) // cannot fail
	if len(dest) < len(value) {
		return uint32(len(value)), gofuse.ERANGE
	}
	a.nodes.update(a.root(), func(s *state) { s.Losses -= min(s.Losses, lost) })
	return uint32(copy(dest, value)), gofuse.OK
}

// SetXAttr discards the failing changes of a stuck upload when [DiscardXattr] is set on the root directory. The kernel
// has already checked that the caller may write to that directory.
func (a attributes) SetXAttr(_ <-chan struct{}, in *gofuse.SetXAttrIn, attr string, _ []byte) gofuse.Status {
	if attr != DiscardXattr || in.NodeId != gofuse.FUSE_ROOT_ID {
		return gofuse.ENOTSUP
	}
	return a.cfg.Status(a.cfg.writeBehind().Discard(a.ctx), "discard", a.cfg.Prefix)
}

// SetAttr changes the size, permissions or modification time of a node. Permissions and chosen times last only as long
// as the node, although a directory origin applies the permissions to its own file. A change of owner succeeds but has
// no effect, because tar and cp treat an error as a failed copy when they run as root. For real owners, see
// [FS.ChangePermissions].
func (a attributes) SetAttr(_ <-chan struct{}, in *gofuse.SetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	defer a.lockNode(in.NodeId)()
	return a.withFile(&in.InHeader, in.NodeId, "setattr", func(file file) error {
		if _, ok := in.GetSize(); ok {
			if err := file.resize(in); err != nil {
				return err
			}
		}
		if in.Valid&(gofuse.FATTR_MTIME_NOW|gofuse.FATTR_SIZE) == gofuse.FATTR_MTIME_NOW {
			if err := file.touch(&in.InHeader); err != nil {
				return err
			}
		}
		if mode, ok := in.GetMode(); ok {
			if err := a.storeMode(a.ctx, file.current(), mode); err != nil {
				return err
			}
		}
		file.update(func(s *state) {
			if mode, ok := in.GetMode(); ok {
				s.setMode(mode)
			}
			if t, ok := in.GetMTime(); ok {
				s.ModTime = t.UnixNano()
			}
		})
		a.setAttr(file.current(), &out.Attr)
		return nil
	})
}

// touch renews the time of a small file at the origin by storing it again. It requires core.paths.
func (f file) touch(h *gofuse.InHeader) error {
	s := f.current()
	if s.isDir() || s.isLink() || s.content != contentStored || s.isUnlinked() || s.Size > maxResentBytes {
		return nil
	}
	ctx, cancel := f.fs.cfg.WithCaller(f.fs.ctx, h)
	defer cancel()
	f.update(func(s *state) { s.edit = editJoinable }) // another mount's version is newer anyway
	if err := f.modify(s.Size, func(*staging.File) error { return nil }); err != nil {
		return err
	}
	err := f.commit(ctx)
	if err != nil && f.current().unsaved() && !f.fs.stopped() {
		f.update(func(s *state) { s.become(contentStored) }) // the origin has this content either way
	}
	return cmp.Or(err, f.conclude(nil))
}

// TryGetAttr calls GetAttr, which never blocks.
func (a attributes) TryGetAttr(in *gofuse.GetAttrIn, out *gofuse.AttrOut) (gofuse.Status, bool) {
	return a.GetAttr(nil, in, out), true
}

// GetAttr returns the attributes of a node.
func (a attributes) GetAttr(_ <-chan struct{}, in *gofuse.GetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	n := a.nodes.get(in.NodeId)
	if n == nil {
		return stale
	}
	a.setAttr(a.nodes.state(n), &out.Attr)
	return gofuse.OK
}

// StatFs reports ample free space, because a bucket has no capacity.
func (a attributes) StatFs(_ <-chan struct{}, _ *gofuse.InHeader, out *gofuse.StatfsOut) gofuse.Status {
	const unit, blocks = 1 << 12, 1 << 38
	*out = gofuse.StatfsOut{Bsize: unit, Frsize: unit, Blocks: blocks, Bfree: blocks, Bavail: blocks,
		Files: blocks, Ffree: blocks, NameLen: tree.MaxNameBytes}
	return gofuse.OK
}
