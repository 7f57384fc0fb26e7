package control

import (
	"context"
	"errors"
	"io"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// A DirWarmer is a [Node] that can warm the directories of its mounts.
type DirWarmer interface {
	// WarmDir caches the objects under dir with the credentials of the mount that contains it, and reports
	// its progress. It returns nil once all of them are verified. user, unless nil, must be able to read
	// the mount.
	WarmDir(ctx context.Context, user *fuse.User, dir string, report func(warm.TargetStatus) error) error
}

// WarmDir calls [DirWarmer.WarmDir] as the user of this process.
func (c *Client) WarmDir(ctx context.Context, dir string, report func(warm.TargetStatus) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.warm.Dir(ctx, &controlpb.WarmDirRequest{Dir: dir})
	if err != nil {
		return fromWire(err)
	}
	for {
		reply, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fromWire(err)
		}
		if err := report(warm.DecodeTargetStatus(reply)); err != nil {
			return err
		}
	}
}

func (h *warmHandlers) Dir(in *controlpb.WarmDirRequest, out controlpb.Warm_DirServer) error {
	if _, err := h.admit(out.Context(), OpWarm, in.GetDir()); err != nil {
		return err
	}
	node, ok := h.server.node.(DirWarmer)
	if !ok {
		return toWire(errNoWarmer)
	}
	return serveWarmDir(node, nil, in.GetDir(), out)
}

func serveWarmDir(node DirWarmer, user *fuse.User, dir string, out controlpb.Warm_DirServer) error {
	if err := checkDir(dir); err != nil {
		return toWire(err)
	}
	return toWire(node.WarmDir(out.Context(), user, dir, func(status warm.TargetStatus) error {
		return out.Send(warm.EncodeTargetStatus(status))
	}))
}
