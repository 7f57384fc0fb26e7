package node

import (
	"context"
	"math"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/remote"
	"github.com/shardwell/shardwell/internal/api/volume"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pinstore"
	"github.com/shardwell/shardwell/internal/dataset/rebalance"
	"github.com/shardwell/shardwell/internal/dataset/seed"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ratelimit"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/rpc"
)

// controlPlane holds the components that coordinate with other members.
type controlPlane struct {
	policy      dataset.Policy
	store       dataset.Store
	capacity    *rebalance.Capacity
	rpc         *rpc.Endpoint
	usage       *dataset.Scanner
	manifests   *pinstore.Store
	invalidator *dataset.Invalidator
	rateLimits  *ratelimit.Manager
	tunings     *volume.Tunings
	seeder      *seed.Seeder
	rebalancer  *rebalance.Rebalancer
	warm        *warm.Service
}

// loadCapacity determines the capacity that the node advertises when it joins.
func (n *Node) loadCapacity() {
	n.store = dataset.Store{Disks: n.disks, Policy: &n.policy, MemoryBytes: int64(cache.OwnedCapacity(n.arena)) * n.geometry.BlockBytes}
	n.capacity = rebalance.LoadCapacity(n.disks, n.store.Capacity, n.log)
}

// openControlPlane requires the network, the cache and the metadata cache.
func (n *Node) openControlPlane() {
	history, members := n.cluster.Ring.History(), n.cluster.Group.Members
	n.rpc = rpc.NewEndpoint(n.id, n.cluster.peers.Conn)
	overlay := replicated.NewOverlay(n.rpc, history.Current)

	n.store.Cache = n.cache
	n.policy.Self = n.id
	n.policy.Layout = dataset.Layout{Geometry: n.geometry, StripeThreshold: int64(n.cfg.StripeThreshold), Ring: history}
	n.policy.Stale = dataset.NewStaleVersions(overlay, func() time.Duration { return n.mounts.LongestTTL(math.MaxInt64) }, n.store.DropStale)
	n.policy.Registry = dataset.NewRegistry(dataset.Config{Overlay: overlay, State: n.disks, Logger: n.log, OnChange: func() {
		n.disks.PolicyChanged()
		n.cache.PolicyChanged()
	}})
	n.tunings = volume.NewTunings(overlay, n.disks, n.log)
	(&volume.Service{Node: n.cfg, Auth: n.auth, Origins: n.origins, Disks: n.disks, Tunings: n.tunings}).Register(n.rpc)
	n.usage = dataset.NewScanner(&n.store)
	n.invalidator = dataset.NewInvalidator(n.rpc, overlay, members, func(ctx context.Context, b objstore.Bucket, prefix string) (int, error) {
		return n.objects.Invalidate(ctx, b, prefix)
	}, n.log)

	manifests := pinstore.Config{Endpoint: n.rpc, Table: history.Current, Pins: n.policy.Registry.Pins, GuardIO: n.disks.WithTimeout, Logger: n.log}
	if dirs := n.disks.Dirs(); len(dirs) > 0 {
		manifests.Dir = filepath.Join(dirs[0].Path(), "pins")
	}
	n.manifests = pinstore.New(manifests)
	n.rateLimits = ratelimit.NewManager(n.rpc, history.Current, int64(n.cfg.MaxOriginRate))
	n.seeder = seed.New(n.rpc, &n.store, n.log)
	n.rebalancer = rebalance.New(rebalance.Config{
		Endpoint: n.rpc, Policy: &n.policy, Store: &n.store, Members: members,
		BytesPerSecond: int64(n.cfg.RebalanceRate), Logger: n.log,
	})
	n.warm = warm.New(warm.Config{
		OpenSnapshot: func(ctx context.Context, location string) (*warm.Snapshot, error) {
			return n.objects.Snapshots.OpenForWarm(ctx, n.auth, n.cfg, location)
		},
		Endpoint: n.rpc, Overlay: overlay, Members: members, Policy: &n.policy, Store: &n.store,
		Metadata:     objstore.MetadataAs(n.metadata, func() chunk.Identity { return chunk.NodeIdentity }),
		SaveManifest: n.manifests.Save, MaxOriginRate: int64(n.cfg.MaxOriginRate), Logger: n.log,
		Locate:     func(u config.URI) (objstore.Bucket, string, error) { return auth.Locate(n.cfg, u) },
		OpenSource: remote.SourceOpener{Node: n.cfg, Authorizer: n.auth, Metadata: n.metadata}.Open,
		ListBytes:  n.heapLimit / listingShare,
	})
	remote.ServeTargets(n.rpc, n.warm)
}

// runControlPlane runs until ctx is done.
func (n *Node) runControlPlane(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	for _, run := range []func(context.Context) error{
		n.policy.Registry.Run, n.policy.Stale.Run, n.usage.Run, n.invalidator.Run, n.rateLimits.Run, n.rebalancer.Run,
	} {
		group.Go(func() error { return run(ctx) })
	}
	group.Go(func() error { return n.tunings.Run(ctx, n.mounts.Retune) })
	select {
	case <-n.cluster.Joined(): // until then, the ring assigns everything to this node
		n.writeback.Start()
		group.Go(func() error { return n.warm.Run(ctx) })
		group.Go(func() error { return n.manifests.Run(ctx) })
		group.Go(func() error { return n.capacity.Run(ctx, n.cluster.Group.SetCapacity) })
	case <-ctx.Done():
	}
	return group.Wait()
}

// replaced frees overwritten versions on all members.
func (n *Node) replaced(b objstore.Bucket, old []objstore.Info) {
	versions := make([]chunk.Object, len(old))
	for i, info := range old {
		versions[i] = b.Object(info)
	}
	n.policy.Stale.Add(versions)
}

// Status implements [control.Node].
func (n *Node) Status(ctx context.Context) (st control.Status, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) (err error) {
		st, err = n.admin.ClusterStatus(ctx)
		return err
	})
	return st, err
}

// Drain implements [control.Node]. The node stops when it succeeds.
func (n *Node) Drain(ctx context.Context, report func(control.DrainProgress) error) error {
	err := n.requests.do(ctx, func(ctx context.Context) error {
		if err := n.cluster.Group.Drain(ctx); err != nil {
			return err
		}
		err := n.writeback.Drain(ctx, func(remaining int64) error { return report(control.DrainProgress{UploadBytes: remaining}) })
		if err != nil {
			return err
		}
		return n.rebalancer.Drain(ctx, func(p rebalance.Progress) error {
			return report(control.DrainProgress{DoneBytes: p.DoneBytes, TotalBytes: p.TotalBytes, FailedBytes: p.FailedBytes})
		})
	})
	if err == nil {
		n.drainOnce.Do(func() { close(n.drained) })
	}
	return err
}
