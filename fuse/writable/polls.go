package writable

import (
	"context"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
)

// pollValidity is how long a program can poll an open file without learning that another mount has added to it.
const pollValidity = 5 * time.Second

// isPollDue reports whether a GETATTR of n must ask the origin. Only fstat comes without a lookup just before.
func (c *core) isPollDue(n *node) bool {
	s := c.nodes.state(n)
	if !s.version.isObject() || s.changing() || s.isUnlinked() || c.nodes.age(n) <= pollValidity {
		return false
	}
	return time.Since(time.Unix(0, n.polledAt.Load())).Abs() > pollValidity && c.mayBeLog(s.key)
}

// TryGetAttr calls GetAttr unless that would block.
func (f *FS) TryGetAttr(in *gofuse.GetAttrIn, out *gofuse.AttrOut) (gofuse.Status, bool) {
	if f.isPollDue(f.nodes.get(in.NodeId)) {
		return gofuse.OK, false
	}
	return f.attributes.TryGetAttr(in, out)
}

// GetAttr extends attributes.GetAttr. It fails for an open file that has grown elsewhere, because a program such as
// tail -f would wait at the old end for ever.
func (f *FS) GetAttr(cancel <-chan struct{}, in *gofuse.GetAttrIn, out *gofuse.AttrOut) gofuse.Status {
	if n := f.nodes.get(in.NodeId); f.isPollDue(n) {
		s := f.nodes.state(n)
		ctx, done := context.WithTimeout(f.cfg.Context(&in.InHeader), time.Second) // cached data outlasts an outage
		defer done()
		found, err := f.objects.findObject(ctx, s.key)
		if err == nil && found.Size > f.nodes.state(n).Size {
			return stale
		}
		n.polledAt.Store(time.Now().UnixNano())
	}
	return f.attributes.GetAttr(cancel, in, out)
}
