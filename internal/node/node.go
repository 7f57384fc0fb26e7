// Package node assembles a Shardwell node from a [config.Config].
//
// It constructs the components, connects them, runs them, and stops them in dependency order.
// [Node] implements [control.Node] by delegation and contains no caching or placement logic. See
// docs/design/mounts.md for the start-up and shutdown sequences.
package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/auth/grant"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/internal/observe/accounting"
	"github.com/shardwell/shardwell/internal/observe/admin"
	"github.com/shardwell/shardwell/internal/observe/console"
	"github.com/shardwell/shardwell/internal/observe/contents"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/internal/sizing"
	"github.com/shardwell/shardwell/internal/snapshot"
	"github.com/shardwell/shardwell/internal/write"
	"github.com/shardwell/shardwell/internal/write/archive"
	"github.com/shardwell/shardwell/internal/write/notice"
	"github.com/shardwell/shardwell/internal/write/writeback"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/origin"
)

// Version is the program version, set at link time.
var Version = "0.9.0"

// A Node is one member of a cluster.
type Node struct {
	cfg      config.Config
	log      *slog.Logger
	name     string
	id       string // ring ID
	geometry chunk.Geometry

	budget        *budget.Budget // the root of all resource accounts
	disks         *disk.Set
	downloads     *evict.History
	staging       *staging.Area
	moreDisks     []staging.Disk                 // the cache directories after the first
	unsaved       atomic.Pointer[report.Backlog] // see checkUnsaved
	writeback     *writeback.Service
	archives      *archive.Service
	writes        *write.Service
	notices       *notice.Service
	arena         *mem.Arena
	buffers       *kernel.Buffers // shared by all mounts
	shares        sizing.Memory   // of the memory limit
	garbageBytes  int64
	metadataBytes int64
	origins       *origin.Pool
	auth          *auth.Authorizer
	grants        *grant.Service
	objects       *objects.Service
	snapshots     *snapshot.Service
	metadata      *meta.Cache
	cache         *cache.Cache
	cluster       *network
	mounts        *mount.Manager
	ledger        *accounting.Ledger
	cacheInMemory bool // see accounting.Conditions
	admin         *admin.Sources

	controlPlane

	draining  atomic.Bool   // a drain has begun; only a restart undoes that
	drained   chan struct{} // closed after a successful drain
	drainOnce sync.Once

	requests *requests

	console      *console.Collector
	contents     *contents.Service
	events       admin.Events // from log
	endpoints    []endpoint
	httpRequests *requests // outlives requests, so that health checks pass during shutdown
	closing      sync.Once
}

var _ control.Node = (*Node)(nil)

// Run serves until ctx is done, the node is drained, another process takes over, or a component fails. It then closes
// the node and returns the error of the failed component, if any.
//
// Shutdown has three stages, each with its own context: mounts, then the cluster, then the disks.
func (n *Node) Run(ctx context.Context) error {
	defer n.Close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	group, mountCtx := errgroup.WithContext(ctx)
	detached := context.WithoutCancel(ctx)
	clusterCtx, stopCluster := context.WithCancel(detached)
	diskCtx, stopDisks := context.WithCancel(detached)
	group.Go(func() error {
		defer stopCluster()
		n.mounts.Resume(mountCtx)
		go n.tendStaging(mountCtx) // an unresponsive disk must not delay the shutdown
		n.mounts.KeepDeclared(mountCtx, n.Mount)
		<-mountCtx.Done()
		n.requests.close()
		n.mounts.Stop()
		return nil
	})
	group.Go(func() error {
		defer stopDisks()
		err := supervise(clusterCtx, "cluster", n.cluster.Run)
		stop()
		<-clusterCtx.Done()
		n.mounts.Close() // kept mounts serve reads until the node has left the cluster
		return err
	})
	var loops sync.WaitGroup
	loops.Go(func() { n.disks.Run(diskCtx) })
	for _, run := range []func(context.Context){
		n.cache.Run,
		n.buffers.Run,
		n.cluster.peers.Health().Slow.Run,
		n.metadata.Run,
		func(ctx context.Context) { n.origins.Health().Save(ctx, n.disks) },
		n.grants.Run,
		n.snapshots.Run,
		n.runControlPlane,
		n.ledger.Run,
		n.console.Run,
		n.admin.Run,
	} {
		loops.Go(func() { run(clusterCtx) })
	}
	for _, e := range n.endpoints {
		group.Go(func() error { return supervise(diskCtx, e.name, e.run) })
	}
	group.Go(func() error {
		n.mounts.WatchKeeper(diskCtx, stop)
		return nil
	})
	group.Go(func() error {
		select {
		case <-n.drained:
			stop()
		case <-mountCtx.Done():
		}
		return nil
	})
	n.log.Info("node started", "name", n.name, "id", n.id, "peers", n.cluster.addr(), "version", Version)
	err := group.Wait()
	loops.Wait()
	if err != nil {
		n.log.Error("node failed", "name", n.name, "id", n.id, "error", err)
		return err
	}
	n.log.Info("node stopped", "name", n.name, "id", n.id)
	return nil
}

// tendStaging deletes the staging files of mounts that ended with a previous process. It then watches the unsaved
// files on the disk until ctx is done.
func (n *Node) tendStaging(ctx context.Context) {
	removed, err := n.staging.RemoveOrphans(ctx)
	if removed > 0 {
		n.log.Warn("removed files that were being written when their mount ended", "files", removed)
	}
	if err != nil && ctx.Err() == nil {
		n.log.Warn("cannot remove unused staging files", "error", err)
	}
	for ctx.Err() == nil {
		n.checkDisksAfterFault()
		_ = n.checkUnsaved() // logged, and shown in the status
		_ = backoff.Sleep(ctx, unsavedInterval)
	}
}

// supervise runs a component and treats a return before ctx is done as a failure.
func supervise(ctx context.Context, name string, run func(context.Context) error) error {
	err := run(ctx)
	if err == nil && ctx.Err() == nil {
		err = errors.New("stopped unexpectedly")
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// Close releases the node's resources. It is idempotent, but must not be called during Run.
func (n *Node) Close() { n.closing.Do(n.close) }

func (n *Node) close() {
	n.requests.close()
	n.httpRequests.close()
	for _, e := range n.endpoints {
		_ = e.listener.Close()
	}
	if n.rpc != nil {
		n.rpc.Close()
	}
	if n.archives != nil {
		n.archives.Close()
	}
	if n.writeback != nil {
		n.writeback.Close()
	}
	if n.cluster != nil {
		n.cluster.Close()
	}
	if n.cache != nil {
		n.cache.Close()
	}
	if n.metadata != nil {
		n.metadata.Close()
	}
	if n.origins != nil {
		n.origins.Close()
	}
	if n.disks != nil {
		n.disks.Close()
	}
	var err error
	if n.buffers != nil {
		err = n.buffers.Close()
	}
	if n.arena != nil {
		err = errors.Join(err, n.arena.Close())
	}
	if err != nil {
		n.log.Error("buffers leaked at shutdown", "error", err)
	}
}

// metadataState returns the store and the size limit for saving the metadata cache. The store is the first cache
// directory, and the limit is at most 0.5% of that directory's size.
func metadataState(disks *disk.Set) (store meta.StateStore, maxBytes int64) {
	if len(disks.Dirs()) == 0 {
		return nil, 0
	}
	first := disks.Dirs()[0]
	_, size := first.Usage()
	return first, min(size/200, meta.DefaultMemoryBytes)
}
