package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/auth/grant"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pinstore"
	"github.com/shardwell/shardwell/internal/dataset/populate"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/rebalance"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/internal/observe/lost"
	"github.com/shardwell/shardwell/internal/sizing"
	"github.com/shardwell/shardwell/internal/snapshot"
	"github.com/shardwell/shardwell/internal/write"
	"github.com/shardwell/shardwell/internal/write/archive"
	"github.com/shardwell/shardwell/internal/write/notice"
	"github.com/shardwell/shardwell/internal/write/writeback"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/peer/ratelimit"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/rpc"
)

// New creates a node and opens its cache directories and ports. The caller must call Run or Close.
// cfg comes from [auth.Resolve]. New fails if it is invalid or a directory or port cannot be opened.
//
// If keeper is not nil, the node resumes the mounts that the keeper holds, and hands its mounts to the keeper at exit.
// The caller must close keeper after closing the node.
func New(cfg config.Config, log *slog.Logger, keeper *mount.Keeper) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	n := &Node{
		cfg:          cfg,
		budget:       budget.New(),
		geometry:     cfg.Geometry(),
		requests:     newRequests(),
		httpRequests: newRequests(),
		drained:      make(chan struct{}),
	}
	n.log = slog.New(n.events.Record(log.Handler()))
	if err := n.build(keeper); err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// build creates the components. Each step uses only the components of earlier steps. Where an earlier
// component must call a later one, connect registers it.
func (n *Node) build(keeper *mount.Keeper) error {
	steps := []func() error{
		n.allocateMemory,
		n.buildDisks,
		n.buildMembership,
		n.buildOrigins,
		n.buildRetention,
		n.buildMetadata,
		n.buildWriteback,
		n.buildCache,
		n.buildLoaders,
		func() error { return n.buildMounts(keeper) },
		n.buildServers,
		n.openAdmin,
	}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	n.connect()
	return nil
}

// connect registers the callbacks through which a component calls one that was built later. Nothing is running yet.
func (n *Node) connect() {
	n.disks.SetPolicy(n.policy)
	n.origins.SetObserver(n.grants.Observe)
	if n.cfg.MaxOriginRate > 0 {
		n.origins.SetPace(func(endpoint string) objstore.Pace { return n.rateLimits.Origin(endpoint) })
	}
	n.cluster.peers.SetSource(n.pull.SourceOf)
	n.cluster.peers.SetHolders(func(req chunk.Request) []string {
		return n.policy.ReplicaHolders(req.Object, req.ID, n.geometry.ChunkOf(req.Span.First))
	})
	n.policy.Registry.SetOnChange(n.policyChanged)
	n.writeback.SetCache(n.populator)
	n.cache.SetOnChanged(n.objects.Overwritten)
	n.cache.SetOnRefused(n.objects.Refused)
}

// buildDisks opens the cache directories, which also store the node's ID.
func (n *Node) buildDisks() (err error) {
	n.name = n.cfg.Name
	if n.name == "" {
		n.name, err = os.Hostname()
		if err != nil {
			return fmt.Errorf("get host name: %w: set --name", err)
		}
	}
	n.downloads = evict.NewHistory(n.shares.HistoryBytes, time.Duration(n.cfg.ProtectFor))
	n.disks, err = openDisks(n.cfg, n.arena, n.downloads, n.log)
	if err != nil {
		return err
	}
	n.id = n.disks.Identify(n.name)
	n.connectDiskBudget()
	if n.id == "" {
		var random [8]byte
		_, _ = rand.Read(random[:]) // cannot fail
		n.id = hex.EncodeToString(random[:])
	}
	return nil
}

// ownedMemoryBytes returns the capacity for owned data on a node without disks.
func (n *Node) ownedMemoryBytes() int64 {
	return int64(cache.OwnedCapacity(n.arena)) * n.geometry.BlockBytes
}

func (n *Node) buildMembership() (err error) {
	n.cfg.Zone = n.resolveZone()
	capacity := func() int64 { return dataset.Capacity(n.disks, n.ownedMemoryBytes()) }
	n.capacity = rebalance.NewCapacity(capacity, n.log)
	n.cluster, err = openNetwork(n)
	return err
}

// buildOrigins creates the clients for origins and for peers.
func (n *Node) buildOrigins() (err error) {
	if err := auth.CheckFiles(n.cfg, n.log); err != nil {
		return err
	}
	cfg := auth.PoolConfig(n.cfg, n.log)
	cfg.Budget = n.budget
	perEndpoint, total := sizing.OriginRequests(n.arena.Buffers())
	cfg.MaxRequests = cmp.Or(cfg.MaxRequests, perEndpoint)
	cfg.MaxTotalRequests = total
	cfg.HasPeers = func() bool { return len(n.cluster.Directory.All()) > 1 }
	cfg.StampsSince = n.cluster.StampsSince
	cfg.Witness = func(ctx context.Context, b objstore.Bucket) error {
		access, key := origin.ProbeTarget(b)
		return n.cluster.peers.HeadFromPeers(ctx, access, b, key)
	}
	n.origins, err = origin.New(cfg)
	if err != nil {
		return err
	}
	if err := n.cluster.openClient(n); err != nil {
		return err
	}
	n.origins.Health().Restore(n.disks)
	n.rpc = rpc.NewEndpoint(n.id, n.cluster.peers.Conn)
	n.rateLimits = ratelimit.NewManager(n.rpc, n.cluster.Ring.History().Current, int64(n.cfg.MaxOriginRate))
	return nil
}

// buildRetention creates the replicated rules that decide which data the cache keeps.
func (n *Node) buildRetention() error {
	history := n.cluster.Ring.History()
	n.overlay = replicated.NewOverlay(n.rpc, history.Current)
	n.cluster.peers.Health().Slow.Share(n.overlay, history.Current)
	n.policy = &dataset.Policy{
		Self: n.id,
		Layout: dataset.Layout{
			Geometry: n.geometry, StripeThreshold: int64(n.cfg.StripeThreshold), Ring: history, Zone: n.cfg.Zone,
		},
		Registry: dataset.NewRegistry(dataset.Config{
			Zone: n.cfg.Zone, Table: history.Current, Overlay: n.overlay, State: n.disks, Logger: n.log,
			Members:   n.cluster.Group.Members,
			PinShares: dataset.PinShares{User: int64(n.cfg.UserPinPercent), Teams: n.cfg.TeamPinPercents()},
		}),
		Stale:       dataset.NewStaleVersions(n.overlay, n.shares.GoMemLimit),
		ProtectFor:  time.Duration(n.cfg.ProtectFor),
		History:     n.downloads,
		StandsInFor: n.cluster.peers.StandsInFor,
	}
	n.lost = lost.New(n.cluster.Group, n.overlay, n.disks, n.log)
	n.tunings = kubernetes.NewTunings(n.overlay, n.disks, n.log)
	manifests := pinstore.Config{
		Endpoint: n.rpc,
		Table:    history.Current,
		Pins:     n.policy.Registry.Pins,
		Files:    n.budget.Open(budget.Admin).Files(),
		GuardIO:  n.disks.WithTimeout,
		Logger:   n.log,
	}
	if dirs := n.disks.Dirs(); len(dirs) > 0 {
		manifests.Dir = filepath.Join(dirs[0].Path(), "pins")
	}
	n.manifests = pinstore.New(manifests)
	return nil
}

// buildMetadata creates the metadata cache and the authorizer.
func (n *Node) buildMetadata() (err error) {
	state, stateBytes := metadataState(n.disks)
	n.metadata, err = meta.New(meta.Config{
		Pinned:        n.manifests.Readers,
		Peers:         n.cluster.peers,
		Origins:       n.origins,
		OriginState:   n.origins.Health().State,
		MaxStale:      time.Duration(n.cfg.MaxStale),
		OutageAuthTTL: time.Duration(n.cfg.OutageAuthTTL),
		Replaced:      n.policy.Stale.Replaced,
		State:         state,
		StateBytes:    stateBytes,
		MemoryBytes:   n.metadataBytes,
		Timeout:       time.Duration(n.cfg.OriginTimeout),
		Logger:        n.log,
	})
	if err != nil {
		return fmt.Errorf("metadata cache: %w", err)
	}
	n.grants = grant.New(grant.Config{
		Endpoint: n.rpc,
		Owners:   n.cluster.peers.ZoneOwners,
		Members:  n.cluster.memberIDs,
		Origins:  n.origins,
		Memory:   n.budget.Open(budget.System).Cache(budget.Memory),
	})
	n.auth = auth.New(n.cfg, n.origins, n.log)
	n.auth.Metadata = n.metadata
	if n.cluster.keys != nil {
		n.auth.SetSecret(n.cluster.keys.Keys().IdentityKey())
	}
	return nil
}

// buildWriteback creates the staging area and the background uploaders.
func (n *Node) buildWriteback() error {
	n.staging = n.stagingArea()
	unsealer := mount.Unsealer{Node: n.cfg, Auth: n.auth, Keys: n.cluster.storageKeys}
	archives := archive.Config{
		Origins: n.origins,
		Connect: write.ArchiveConnector(unsealer),
		Memory:  n.budget,
		Logger:  n.log,
	}
	if n.staging.Dir != "" {
		archives.StateDir = filepath.Join(n.staging.Dir, "archives")
	}
	n.archives = archive.New(archives)
	n.notices = notice.New(notice.Config{
		Endpoint:  n.rpc,
		Table:     n.cluster.Ring.History().Current,
		Joined:    n.cluster.Joined(),
		Available: n.cluster.peers.Health().Available,
	})
	n.writeback = writeback.New(writeback.Config{
		Announce:  func(b objstore.Bucket, key string) { n.notices.Bucket(b).Announce(key) },
		Area:      n.staging,
		Endpoint:  n.rpc,
		Members:   n.cluster.Group.Members,
		Health:    n.cluster.peers.Health(),
		Push:      n.cluster.peers.Push,
		OnRead:    n.cluster.peers.CountTransfer,
		Origins:   n.origins,
		Connect:   write.Connector(unsealer),
		Keys:      n.cluster.storageKeys,
		Memory:    n.budget,
		Ephemeral: len(n.disks.Dirs()) == 0,
		Logger:    n.log,
	})
	return nil
}

func (n *Node) buildCache() (err error) {
	origins := n.writeback.WithBlobs(n.origins)
	n.cache, err = cache.New(cache.Config{
		Geometry: n.geometry,
		Disk:     diskTier(n.disks),
		Arena:    n.arena,
		Lender:   n.budget.Open(budget.Admin).Cache(budget.Memory).OffHeap(),
		Memory:   n.policy,
		Peers:    n.cluster.peers,
		Origin:   &cache.OriginFetcher{Geometry: n.geometry, Origins: origins, Arena: n.arena},
		Level:    n.cluster.peers.Level,
		Owns:     n.policy.Owns,
		OwnsPart: n.cluster.Ring.OwnsPartOf,
		HasRoom: func(obj chunk.Object, id chunk.ObjectID, bytes int64) bool {
			return n.store.HasSpace(obj, bytes) && n.policy.Keeps(obj, id, bytes)
		},
		MakeRoom: func(ctx context.Context, obj chunk.Object, id chunk.ObjectID, bytes int64) {
			n.store.EvictUnused(ctx, obj, id, bytes)
		},
		Keeps:             n.policy.Keeps,
		MayMakeRoom:       func(obj chunk.Object, id chunk.ObjectID) bool { return n.store.HasUnused(obj, id) },
		ProtectFor:        time.Duration(n.cfg.ProtectFor),
		History:           n.downloads,
		CountStall:        func(id chunk.ObjectID, delta int64) { n.disks.DirFor(id).Stats().Stalled.Add(delta) },
		LinkRate:          n.linkRate(),
		MayBypass:         n.mayBypassCache,
		OriginUnreachable: n.origins.Health().Unreachable,
		OriginPath:        n.originPath,
		ProgressTimeout:   time.Duration(n.cfg.OriginTimeout),
		Logger:            n.log,
	})
	if err != nil {
		return err
	}
	for _, d := range n.disks.Dirs() {
		d.SetWriteMeter(n.cache.DiskWriteMeter())
	}
	n.store = &dataset.Store{Cache: n.cache, Disks: n.disks, Policy: n.policy, MemoryBytes: n.ownedMemoryBytes()}
	n.usage = dataset.NewScanner(n.store)
	n.snapshots = snapshot.NewService(n.cache, n.metadata, n.budget)
	n.snapshots.StampsSince = n.cluster.StampsSince
	return nil
}

// buildLoaders creates the services that bring data into the cache without a reader.
func (n *Node) buildLoaders() error {
	openSource := warm.SourceOpener(kubernetes.SourceOpener{Node: n.cfg, Authorizer: n.auth, Metadata: n.metadata}.Open)
	n.pull = pull.New(pull.Config{
		Endpoint:      n.rpc,
		Policy:        n.policy,
		Store:         n.store,
		Health:        n.cluster.peers.Health(),
		Authenticate:  openSource.Authenticate,
		Survey:        n.cluster.peers.Survey,
		MaxOriginRate: int64(n.cfg.MaxOriginRate),
		MoveRate:      int64(n.cfg.RebalanceRate),
	})
	offers := sizing.Offers(int64(n.arena.Buffers()) * n.geometry.BlockBytes)
	n.populator = populate.New(n.pull, n.store, offers, n.log)
	n.rebalancer = rebalance.New(rebalance.Config{
		Pull:           n.pull,
		Policy:         n.policy,
		Store:          n.store,
		BytesPerSecond: int64(n.cfg.RebalanceRate),
		HoldsData:      n.holdsOwnedData,
		OnHandedOver:   n.policyChanged,
		Logger:         n.log,
	})
	n.restorer = &pinstore.Restorer{
		Manifests: n.manifests, Cache: n.store, Pull: n.pull, Members: n.cluster.Group.Members,
		StartDelay: time.Duration(n.cfg.RestartGrace),
	}
	n.warm = warm.New(warm.Config{
		Endpoint:     n.rpc,
		Members:      n.cluster.Group.Members,
		Policy:       n.policy,
		Pull:         n.pull,
		Metadata:     objstore.MetadataAs(n.metadata, func() chunk.Identity { return chunk.NodeIdentity }),
		SaveManifest: n.manifests.Save,
		OpenManifest: n.manifests.Open,
		Budget:       n.budget,
		Logger:       n.log,
		Locate:       func(u config.URI) (objstore.Bucket, string, error) { return auth.Locate(n.cfg, u) },
		OpenSource:   openSource,
		OpenSnapshot: func(ctx context.Context, location string) (*warm.Snapshot, error) {
			return n.snapshots.OpenForWarm(ctx, n.auth, n.cfg, location)
		},
	})
	return nil
}

// buildMounts creates the services that applications read and write through.
func (n *Node) buildMounts(keeper *mount.Keeper) error {
	n.writes = &write.Service{
		Notices:   n.notices,
		Node:      n.cfg,
		Area:      n.staging,
		Origins:   n.origins,
		Metadata:  n.metadata,
		Cache:     n.populator.InBackground(),
		Writeback: n.writeback,
		Archives:  n.archives,
		Logger:    n.log,
	}
	n.mounts = mount.NewManager(mount.Config{
		Node:      n.cfg,
		Auth:      n.auth,
		Backend:   mountBackend{n},
		Disks:     n.disks,
		Keeper:    keeper,
		Keys:      n.cluster.storageKeys,
		Joined:    n.cluster.Joined(),
		Settled:   n.cluster.Group.Settled(),
		Drained:   n.drained,
		Snapshots: n.snapshots,
		Logger:    n.log,
	})
	n.objects = &objects.Service{
		Config:       n.cfg,
		Auth:         n.auth,
		Origins:      n.origins,
		Metadata:     n.metadata,
		Cache:        n.cache,
		ForgetGrants: n.grants.Forget,
		Exempt:       n.policy.Registry.Exempt,
		ReplacedAt:   n.policy.Stale.ReplacedAt,
		Snapshots:    n.snapshots,
		Logger:       n.log,
		InvalidateMounts: func(ctx context.Context, r objstore.Refresh) error {
			return n.requests.do(ctx, func(ctx context.Context) error { return n.mounts.Invalidate(ctx, r) })
		},
		ExpireFile: func(ctx context.Context, obj chunk.Object) error {
			return n.requests.do(ctx, func(ctx context.Context) error { return n.mounts.ExpireFile(ctx, obj) })
		},
	}
	n.invalidator = dataset.NewInvalidator(n.rpc, n.overlay, n.cluster.Group.Members, n.objects.Invalidate, n.log)
	return nil
}

// buildServers creates the services that peers and the Kubernetes controller call.
func (n *Node) buildServers() error {
	volumes := &kubernetes.VolumeService{
		Node: n.cfg, Auth: n.auth, Origins: n.origins, Disks: n.disks, Budget: n.budget, Tunings: n.tunings,
	}
	volumes.Register(n.rpc)
	kubernetes.ServeTargets(n.rpc, n.warm)
	return n.cluster.openServer(n)
}
