package control

import (
	"context"

	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/peer/rpc"
)

// Contents calls [Node.Contents].
func (c *Client) Contents(
	ctx context.Context, uri string, progress func(*report.ScanProgress) error,
) (contents *report.Contents, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the stream if progress fails
	stream, err := c.rpc.Contents(ctx, &controlpb.ContentsRequest{Uri: uri})
	if err != nil {
		return nil, fromWire(err)
	}
	err = rpc.ForEach(stream, func(reply *controlpb.ContentsReply) error {
		contents = reply.Contents
		if contents != nil {
			return nil
		}
		return progress(reply.Progress)
	})
	return contents, fromWire(err)
}

func (h *handlers) Contents(in *controlpb.ContentsRequest, out controlpb.Control_ContentsServer) error {
	if _, err := h.admit(out.Context(), in.GetUri()); err != nil {
		return err
	}
	contents, err := h.server.node.Contents(out.Context(), in.GetUri(), func(p *report.ScanProgress) error {
		return out.Send(&controlpb.ContentsReply{Progress: p})
	})
	if err != nil {
		return toWire(err)
	}
	return out.Send(&controlpb.ContentsReply{Contents: contents})
}
