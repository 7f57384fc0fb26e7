package simulation

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/rebalance"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/sizing"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// diskBytes is the size that a disk reports, which no scenario fills.
const diskBytes = 1 << 50

// loaders holds the services that bring data into a node's cache without a reader. It is also their
// [pull.Store] and [rebalance.Store].
type loaders struct {
	node       *node
	policy     *dataset.Policy
	rebalancer *rebalance.Rebalancer
	warm       *warm.Service
}

func newLoaders(n *node) *loaders {
	c := n.c
	l := &loaders{node: n}
	l.policy = &dataset.Policy{
		Self:   n.id,
		Layout: dataset.Layout{Geometry: c.geometry, StripeThreshold: c.scaled(c.stripeThreshold), Ring: n.view.history},
		Registry: dataset.NewRegistry(dataset.Config{
			Table: n.view.history.Current, Overlay: n.overlay, State: new(datasettest.State), Logger: n.log,
		}),
		Stale: dataset.NewStaleVersions(n.overlay, sizing.Divide(c.memory).GoMemLimit),
	}
	moveRate := c.scaled(int64(config.Default().RebalanceRate))
	puller := pull.New(pull.Config{
		Endpoint: n.endpoint, Policy: l.policy, Store: l, Health: n.peers.Health(), MoveRate: moveRate,
		Survey: n.peers.Survey,
	})
	n.peers.SetSource(puller.SourceOf)
	l.rebalancer = rebalance.New(rebalance.Config{
		Pull: puller, Policy: l.policy, Store: l, BytesPerSecond: moveRate, Logger: n.log,
	})
	l.warm = warm.New(warm.Config{
		Endpoint: n.endpoint, Members: l.members, Policy: l.policy, Pull: puller, Logger: n.log,
		Metadata: objstore.MetadataAs(n.metadata, nodeIdentity),
		Locate:   func(u config.URI) (objstore.Bucket, string, error) { return bucketOf(u.Prefix), u.Prefix, nil },
	})
	return l
}

func (l *loaders) run(ctx context.Context) {
	var services sync.WaitGroup
	services.Go(func() { l.policy.Registry.Run(ctx) })
	services.Go(func() { l.rebalancer.Run(ctx) })
	services.Go(func() { l.warm.Run(ctx) })
	services.Wait()
}

func (l *loaders) AwaitDisk(context.Context, chunk.Object) bool { return false }

func (l *loaders) members() (members []member.Member) {
	for _, m := range l.node.view.history.Current().Members() {
		members = append(members, member.Member{ID: m.ID, State: member.Alive, CapacityBytes: diskBytes})
	}
	return members
}

func (l *loaders) Available(context.Context, []evict.Dataset) []dataset.Room {
	return []dataset.Room{dataset.MemoryRoom(diskBytes, blockBytes)}
}

func (l *loaders) HasSpace(chunk.Object, int64) bool { return true }
func (l *loaders) Keep(chunk.Object, evict.Arrival)  {}
func (l *loaders) LastRead(chunk.Object) time.Time   { return time.Now() }
func (l *loaders) Evict(chunk.Object) (int64, error) { return 0, nil }

func (l *loaders) Missing(o chunk.Object, chunks []uint32) ([]uint32, error) {
	f := l.node.disk.file(o, o.ID())
	return slices.DeleteFunc(slices.Clone(chunks), func(index uint32) bool {
		span := l.node.c.geometry.ChunkSpan(o.Size, index)
		for b := span.First; b < span.End(); b++ {
			if !f.Has(b) {
				return false
			}
		}
		return true
	}), nil
}

func (l *loaders) Concurrency(o chunk.Object, id chunk.Identity) int {
	return l.node.cache.Concurrency(o, id)
}

func (l *loaders) Fetch(ctx context.Context, o chunk.Object, index uint32, _ evict.Arrival, id chunk.Identity) error {
	f, err := l.node.cache.OpenAs(o, func() chunk.Identity { return id })
	if err != nil {
		return err
	}
	defer f.Close()
	return f.EnsureCached(ctx, index, chunk.Bulk)
}

func (l *loaders) Walk(_ context.Context, _ func(ring.Key) bool, visit func(chunk.Object) error) (int64, error) {
	for _, f := range l.node.disk.files.Range {
		if err := visit(f.(*diskFile).object); err != nil {
			return 0, err
		}
	}
	return 0, nil
}
