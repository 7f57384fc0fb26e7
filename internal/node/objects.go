package node

import (
	"context"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/internal/snapshot"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/origin"
)

// openOrigins creates the origin pool and the authorizer.
func (n *Node) openOrigins() (err error) {
	if err := auth.CheckFiles(n.cfg, n.log); err != nil {
		return err
	}
	cfg := auth.PoolConfig(n.cfg, n.log)
	cfg.LoadBytes = n.heapLimit / journalLoadShare
	// Stalled responses hold one buffer each, and the memory tier holds up to half. That leaves an
	// eighth for peers and for buckets that start a request above the limit.
	cfg.MaxTotalRequests = n.arena.Buffers() * 3 / 8
	if n.cfg.MaxOriginRate > 0 {
		cfg.Pace = func(endpoint string) objstore.Pace { return n.rateLimits.Origin(endpoint) }
	}
	cfg.HasPeers = func() bool { return len(n.cluster.Directory.All()) > 1 }
	if n.origins, err = origin.New(cfg); err != nil {
		return err
	}
	n.auth = auth.New(n.cfg, n.origins, n.log)
	return nil
}

func (n *Node) newObjects() *objects.Service {
	return &objects.Service{
		Config: n.cfg, Auth: n.auth, Origins: n.origins, Metadata: n.metadata, Cache: n.cache,
		Exempt:          n.policy.Registry.Exempt,
		InvalidatePeers: n.invalidator.InvalidatePeers,
		Snapshots:       snapshot.NewService(n.cache, n.metadata), Tars: n.tars, Logger: n.log,
		InvalidateMounts: func(ctx context.Context, b objstore.Bucket, prefix string) error {
			return n.requests.do(ctx, func(ctx context.Context) error {
				return n.mounts.Invalidate(ctx, b, prefix)
			})
		},
	}
}

// Refresh implements [control.Node].
func (n *Node) Refresh(ctx context.Context, uri string) (result control.RefreshResult, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) (err error) {
		if result, err = n.objects.Refresh(ctx, uri); err != nil {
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
func (n *Node) Read(ctx context.Context, req control.ReadRequest, begin func(control.Entry) error, write func([]byte) error) error {
	return n.doJoined(ctx, func(ctx context.Context) error { return n.objects.Read(ctx, req, begin, write) })
}
