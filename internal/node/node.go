// Package node is one Shardwell node: the one place where everything meets. It
// makes the cache directories, the memory arena, the origins, the membership, the
// peer port and the mounts from one [config.Config], joins them by the seams that
// they declare, and ends them in the order that loses nothing.
//
// It promises that what [New] took is given back when [Node.Run] returns, that
// errors of New are in words meant for the user, and that a part that fails ends
// the node rather than limp. It decides nothing about chunks, names or
// placement: that is left to the packages that it joins. It implements
// [control.Node]; internal/control and cmd stand on it.
package node

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/nextfile"
	"github.com/shardwell/shardwell/fuse/tarindex"
	"github.com/shardwell/shardwell/internal/admin"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/console"
	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
	"github.com/shardwell/shardwell/objstore/origin"
)

// Version is the version of the program; the linker sets it.
var Version = "0.1.0-dev"

// Node is one node of a cluster.
type Node struct {
	cfg      config.Config
	log      *slog.Logger
	name     string
	id       string // ring id
	geometry chunk.Geometry

	disks   *disk.Set // nil without a cache directory
	arena   *mem.Arena
	buffers *kernel.Buffers // of all mounts
	plans   *nextfile.Budget
	origins *origin.Pool
	auth    *auth.Authorizer
	objects *objects.Service
	names   *meta.Cache
	cache   *cache.Cache
	tars    *tarindex.Cache
	cluster *network
	mounts  *mount.Manager
	admin   *admin.Sources

	controlPlane

	left    chan struct{} // closed when the node was drained and is to end
	leaving sync.Once

	requests *requests

	console      *console.Collector
	consoleAgent *console.Agent
	endpoints    []endpoint
	httpRequests *requests // outlives requests, so that health checks pass during shutdown
	closing      sync.Once
}

var _ control.Node = (*Node)(nil)

// New creates a node and opens its cache directories and ports. The caller must call Run or Close.
//
// If keeper is not nil, the node resumes its mounts and leaves its own to it at exit. The caller
// closes keeper after the node.
func New(cfg config.Config, log *slog.Logger, keeper *mount.Keeper) (_ *Node, err error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if cfg, err = auth.WithAWSSettings(cfg); err != nil {
		return nil, err
	}
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	n := &Node{cfg: cfg, log: log, geometry: cfg.Geometry(), requests: newRequests(), left: make(chan struct{})}
	n.httpRequests = newRequests()
	defer func() {
		if err != nil {
			n.Close()
		}
	}()
	if n.name = cfg.Name; n.name == "" {
		if n.name, err = os.Hostname(); err != nil {
			return nil, fmt.Errorf("name of this node: %w: give --name", err)
		}
	}
	if n.disks, err = openDisks(cfg, &n.policy, log); err != nil {
		return nil, err
	}
	if n.id = n.disks.NodeID(); n.id == "" {
		var random [8]byte
		_, _ = rand.Read(random[:]) // never fails
		n.id = hex.EncodeToString(random[:])
	}
	if err := n.takeMemory(); err != nil {
		return nil, err
	}
	if err := n.openOrigins(); err != nil {
		return nil, err
	}
	n.loadCapacity()
	if n.cluster, err = openNetwork(n); err != nil {
		return nil, err
	}
	if err := n.joinLayers(); err != nil {
		return nil, err
	}
	n.mounts = mount.NewManager(mount.Config{
		Node: cfg, Auth: n.auth, Backend: mountBackend{n}, Disks: n.disks, Keeper: keeper,
		Joined: n.cluster.Joined(), Drained: n.left, Snapshots: n.objects.Snapshots, Logger: log,
	})
	if err := n.openAdmin(); err != nil {
		return nil, err
	}
	return n, nil
}

// joinLayers makes the read path and the names on top of disks, cluster and origins.
func (n *Node) joinLayers() (err error) {
	n.names, err = meta.New(meta.Config{
		Pinned: func(ctx context.Context, b objstore.Bucket) []*manifest.Reader { return n.manifests.Readers(ctx, b) },
		Peers:  n.cluster.peers, Origins: n.origins, Replaced: n.replaced, State: n.disks, StateBytes: metadataStateBytes(n.disks),
		Timeout: time.Duration(n.cfg.OriginTimeout), Logger: n.log,
	})
	if err != nil {
		return fmt.Errorf("names: %w", err)
	}
	n.tars = n.newTars()
	n.cache, err = cache.New(cache.Config{
		OnBlock:           n.tarArrived,
		OnChanged:         func(obj chunk.Object) { n.objects.Overwritten(obj) },
		Geometry:          n.geometry,
		Disk:              diskTier(n.disks),
		Arena:             n.arena,
		Memory:            &n.policy,
		Peers:             n.cluster.peers,
		Origin:            &cache.OriginFetcher{Geometry: n.geometry, Origins: n.origins, Arena: n.arena},
		Level:             n.cluster.peers.Level,
		OwnsPart:          n.cluster.Ring.OwnsPartOf,
		OriginUnreachable: n.origins.Health().Unreachable,
		ProgressTimeout:   time.Duration(n.cfg.OriginTimeout),
		Logger:            n.log,
	})
	if err != nil {
		return err
	}
	n.openControlPlane()
	n.objects = n.newObjects()
	return n.cluster.openServer(n)
}

// Run serves until ctx ends, and then ends what stands on others before what it
// stands on: requests and mounts go away, but those that a keeper holds, the other members hear that this one
// restarts, the keeper's mounts are left to it, streams under way finish, and the cache directories are marked clean. It
// returns nil then, and the error of the part that failed otherwise.
func (n *Node) Run(ctx context.Context) error {
	defer n.Close()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	group, run := errgroup.WithContext(ctx)
	rest := context.WithoutCancel(ctx)
	forCluster, stopCluster := context.WithCancel(rest)
	forDisks, stopDisks := context.WithCancel(rest)
	group.Go(func() error {
		defer stopCluster()
		n.mounts.Resume(run)
		<-run.Done()
		n.requests.close()
		n.mounts.Stop()
		return nil
	})
	group.Go(func() error {
		defer stopDisks()
		err := part(forCluster, "cluster", n.cluster.Run)
		stop()
		<-forCluster.Done()
		n.mounts.Close() // kept mounts serve reads until the node has left the cluster
		return err
	})
	group.Go(func() error { return part(forDisks, "cache directories", n.disks.Run) })
	for _, e := range n.endpoints {
		group.Go(func() error { return part(forDisks, e.name, e.run) })
	}
	group.Go(func() error { return part(forCluster, "indexes of tars", n.tars.Run) })
	group.Go(func() error { return part(forCluster, "metadata cache", n.names.Run) })
	group.Go(func() error {
		n.mounts.WatchKeeper(forDisks, stop)
		return nil
	})
	group.Go(func() error { return part(forCluster, "control plane", n.runControlPlane) })
	group.Go(func() error { return part(forCluster, "console", n.console.Run) })
	group.Go(func() error { return part(forCluster, "console agent", n.consoleAgent.Run) })
	group.Go(func() error { return part(forCluster, "origin health", n.origins.Run) })
	group.Go(func() error {
		select {
		case <-n.left: // drained
			stop()
		case <-run.Done():
		}
		return nil
	})
	n.log.Info("node started", "name", n.name, "id", n.id, "peers", n.cluster.addr(), "version", Version)
	err := group.Wait()
	if err != nil {
		n.log.Error("node failed", "name", n.name, "id", n.id, "error", err)
		return err
	}
	n.log.Info("node stopped", "name", n.name, "id", n.id)
	return nil
}

// part runs a part of the node, which is to end with ctx and not before.
func part(ctx context.Context, name string, run func(context.Context) error) error {
	err := run(ctx)
	if err == nil && ctx.Err() == nil {
		err = errors.New("ended by itself")
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// Close gives back what New took. Run does it in the end; it may be called again, but
// not beside Run.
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
	if n.cluster != nil {
		n.cluster.Close()
	}
	if n.tars != nil {
		n.tars.Close()
	}
	if n.cache != nil {
		n.cache.Close()
	}
	if n.names != nil {
		n.names.Close()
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
	if err != nil { // somebody holds a buffer that we have waited for: a fault of ours
		n.log.Error("memory stays behind", "error", err)
	}
}

// metadataStateBytes limits the saved metadata cache to 0.5% of the first cache directory.
func metadataStateBytes(disks *disk.Set) int64 {
	if len(disks.Dirs()) == 0 {
		return 0
	}
	_, budget := disks.Dirs()[0].Usage()
	return min(budget/200, meta.DefaultMemoryBytes)
}
