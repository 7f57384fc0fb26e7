package writable

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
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

// SetAttr changes the size, permissions or modification time of a node. Permissions last only as long as the node,
// although a directory origin applies them to its own file. A change of owner succeeds but has no effect, because tar
// and cp treat an error as a failed copy when they run as root. For real owners, see [FS.ChangePermissions].
func (a attributes) SetAttr(_ <-chan struct{}, in *gofuse.SetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	defer a.lockNode(in.NodeId)()
	ctx, cancel := a.cfg.WithCaller(a.ctx, &in.InHeader)
	defer cancel()
	return a.withFile(&in.InHeader, in.NodeId, "setattr", func(file file) error {
		_, resizes := in.GetSize()
		if resizes {
			if err := file.resize(ctx, in); err != nil {
				return err
			}
		}
		if mode, ok := in.GetMode(); ok {
			if err := a.storeMode(a.ctx, file.current(), mode); err != nil {
				return err
			}
			file.update(func(s *state) { s.setMode(mode) })
		}
		t, setsTime := in.GetMTime()
		if setsTime {
			file.update(func(s *state) { s.ModTime = t.UnixNano() })
		}
		if setsTime && !resizes {
			if err := file.storeTime(ctx, in.Valid&gofuse.FATTR_MTIME_NOW == 0); err != nil {
				return err
			}
		}
		a.setAttr(file.current(), &out.Attr)
		return nil
	})
}

// pollValidity is how long a program can poll an open file without learning that another mount has added to it.
const pollValidity = 5 * time.Second

// isPollDue reports whether a GETATTR of n must ask the origin. Only fstat comes without a lookup just before.
func (a attributes) isPollDue(n *node) bool {
	s := a.nodes.state(n)
	if !s.version.isObject() || s.changing() || s.isUnlinked() || a.nodes.age(n) <= pollValidity {
		return false
	}
	return time.Since(time.Unix(0, n.polledAt.Load())).Abs() > pollValidity && a.mayBeLog(s.key)
}

// TryGetAttr calls GetAttr unless that would block.
func (a attributes) TryGetAttr(in *gofuse.GetAttrIn, out *gofuse.AttrOut) (gofuse.Status, bool) {
	n := a.nodes.get(in.NodeId)
	if n == nil || a.isPollDue(n) {
		return gofuse.OK, false
	}
	a.setAttr(a.nodes.state(n), &out.Attr)
	return gofuse.OK, true
}

// GetAttr returns the attributes of a node. It fails for an open file that has grown elsewhere, because a program such
// as tail -f would wait at the old end for ever.
func (a attributes) GetAttr(_ <-chan struct{}, in *gofuse.GetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	n := a.nodes.get(in.NodeId)
	if n == nil {
		return stale
	}
	if a.isPollDue(n) {
		ctx, done := context.WithTimeout(a.cfg.Context(&in.InHeader), time.Second) // cached data outlasts an outage
		defer done()
		found, err := a.objects.findObject(ctx, a.nodes.state(n).key)
		if err == nil && a.continues(ctx, a.nodes.state(n).info(), found.Info) {
			return stale
		}
		n.polledAt.Store(time.Now().UnixNano())
	}
	a.setAttr(a.nodes.state(n), &out.Attr)
	return gofuse.OK
}

// comparedBytes is how much of its end a file must share with a larger version for that to count as an append.
const comparedBytes = 64 << 10

// continues reports whether the version next was made by appending to old. A program whose file was replaced in another
// way goes on reading the old version, as on a disk.
func (a attributes) continues(ctx context.Context, old, next objstore.Info) bool {
	if next.Size <= old.Size || old.Size == 0 {
		return next.Size > old.Size
	}
	off := max(0, old.Size-comparedBytes)
	after, err := a.readVersion(ctx, next, off, old.Size)
	if err != nil {
		return false // the next poll tries again
	}
	before, err := a.readVersion(ctx, old, off, old.Size)
	return errors.Is(err, objstore.ErrChanged) || (err == nil && bytes.Equal(before, after))
}

// readVersion returns the bytes from off to end of a stored version.
func (a attributes) readVersion(ctx context.Context, info objstore.Info, off, end int64) ([]byte, error) {
	sources, err := a.cfg.writeBehind().Locate(ctx, info)
	if err != nil || len(sources) == 0 {
		return nil, cmp.Or(err, objstore.ErrChanged)
	}
	reader, err := a.cfg.Open(info.Key, sources[0])
	if err != nil {
		return nil, err
	}
	defer reader.Close()
	return reader.Read(ctx, off, int(end-off), func(n int) ([]byte, error) { return make([]byte, n), nil })
}

// StatFs reports ample free space, because a bucket has no capacity.
func (a attributes) StatFs(_ <-chan struct{}, _ *gofuse.InHeader, out *gofuse.StatfsOut) gofuse.Status {
	const unit, blocks = 1 << 12, 1 << 38
	*out = gofuse.StatfsOut{Bsize: unit, Frsize: unit, Blocks: blocks, Bfree: blocks, Bavail: blocks,
		Files: blocks, Ffree: blocks, NameLen: tree.MaxNameBytes}
	return gofuse.OK
}
