package node

import (
	"context"

	"github.com/shardwell/shardwell/internal/api/control"
)

// Refresh implements [control.Node].
func (n *Node) Refresh(ctx context.Context, uri, endpoint string) (result control.RefreshResult, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) (err error) {
		result, err = n.objects.Refresh(ctx, n.invalidator, uri, endpoint)
		if err != nil {
			return n.withNames(oneLine(err))
		}
		return nil
	})
	return result, err
}

// List implements [control.Node].
func (n *Node) List(ctx context.Context, req control.ListRequest, yield func(control.Entry) error) error {
	return n.requests.do(ctx, func(ctx context.Context) error { return n.withNames(n.objects.List(ctx, req, yield)) })
}

// Read implements [control.Node].
func (n *Node) Read(
	ctx context.Context, req control.ReadRequest, begin func(control.Entry) error, write func([]byte) error,
) error {
	return n.doJoined(ctx, func(ctx context.Context) error { return n.objects.Read(ctx, req, begin, write) })
}
