package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/seed"
	"github.com/shardwell/shardwell/internal/writeback"
	"github.com/shardwell/shardwell/internal/writeback/journal"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// newStaging requires the disks. Staging may use half of the space that the cache leaves free,
// which makes the cache evict data as files grow.
func (n *Node) newStaging() *staging.Area {
	area := &staging.Area{
		Dir: n.cfg.StagingDir, Quota: int64(n.cfg.StagingQuota),
		MinFree: int64(n.cfg.MinFree) / 2, Reclaim: n.disks.Reclaim,
		Draining: func(tenant string) bool { return n.writeback.Draining(tenant) },
	}
	if dirs := n.disks.Dirs(); area.Dir == "" && len(dirs) > 0 {
		area.Dir = dirs[0].Path()
		area.Reclaimable = func() int64 {
			used, _ := dirs[0].Usage()
			return used
		}
	}
	return area
}

// storageKeys returns the keys for data that outlasts a process, or nil with --insecure.
func (n *Node) storageKeys() [][]byte {
	if n.cluster.keys == nil {
		return nil
	}
	return n.cluster.keys.Keys().StorageKeys()
}

// newWriteback requires the control plane.
func (n *Node) newWriteback() *writeback.Service {
	return writeback.New(writeback.Config{
		Area: n.staging, Endpoint: n.rpc, Members: n.cluster.Group.Members, Origins: n.origins,
		Cache: writtenCache{n.seeder, n}, Keys: n.storageKeys, Memory: n.journalMemory, Logger: n.log,
		Ephemeral: n.disks.NodeID() == "",
		Connect: func(ctx context.Context, spec []byte) (writeback.Access, func(), error) {
			m, err := n.mounts.Unseal(ctx, spec)
			if err != nil {
				return writeback.Access{}, nil, err
			}
			return accessOf(m), m.Principal.Close, nil
		},
	})
}

func accessOf(m *mount.Mount) writeback.Access {
	return writeback.Access{Bucket: m.Bucket, Prefix: m.Prefix, Identity: m.Principal.Identity, Spec: m.Sealed}
}

// writtenCache implements [writeback.Cache].
type writtenCache struct {
	*seed.Seeder
	n *Node
}

func (c writtenCache) Drop(obj chunk.Object) { c.n.policy.Stale.Add([]chunk.Object{obj}) }

// cacheOrigins lets the cache read files that await upload. The cache is created first.
type cacheOrigins struct{ n *Node }

func (o cacheOrigins) Open(ctx context.Context, b objstore.Bucket, a chunk.Access) (objstore.Store, error) {
	store, err := o.n.origins.Open(ctx, b, a)
	if err != nil {
		return nil, err
	}
	return o.n.writeback.WithBlobs(store, b), nil
}

// Prepare implements [mount.Backend].
func (b mountBackend) Prepare(ctx context.Context, m *mount.Mount) error {
	if !m.Options.Writable {
		return nil
	}
	if err := b.n.prepareWrites(ctx, m); err != nil {
		return fmt.Errorf("cannot write to %s: %w", m.URI, err)
	}
	if m.Warning != "" {
		b.n.log.Warn(m.Warning, "mount", m.URI)
	}
	return nil
}

// prepareWrites checks write access and selects the durability of m.
func (n *Node) prepareWrites(ctx context.Context, m *mount.Mount) error {
	w, err := n.origins.Writer(m.Bucket, m.Principal.Identity())
	if err != nil {
		return err
	}
	cfg := writable.Config{Bucket: m.Bucket, Prefix: m.Prefix, Metadata: m.Principal.Metadata(n.metadata), Backend: bucketWrites{n, m}}
	check := func(ctx context.Context) error { return writable.Check(ctx, cfg, w) }
	if err := n.origins.FailFast(ctx, m.Bucket, m.Principal.Identity(), m.Prefix, check); err != nil {
		return err
	}
	if m.Options.Durability == config.DurabilityPeer {
		err = m.CheckSealable(n.cfg)
		if err == nil {
			err = n.writeback.Admit(accessOf(m), bucketWrites{n, m}.tenant())
		}
		if err == nil {
			if m.Epoch, err = n.writeback.Format(ctx, accessOf(m)); !n.writeback.HasPeer() {
				m.Warning = "using bucket durability until this node and another one have cache disks and are in the cluster"
			}
		}
		if !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
		m.Warning = fmt.Sprint("using bucket durability: ", err)
	}
	s, err := journal.Peek(ctx, w, m.Prefix)
	if err == nil && len(s.Pending()) > 0 {
		return fmt.Errorf("%d changes with peer durability are not uploaded yet: wait, or mount with --durability peer", len(s.Pending()))
	}
	return err
}

// bucketWrites implements [writable.Backend] by writing directly to the origin.
type bucketWrites struct {
	n *Node
	m *mount.Mount
}

// tenant returns the party to which the files of the mount are charged.
func (b bucketWrites) tenant() string {
	if b.m.Principal.IsNode() {
		return b.m.Tenant
	}
	return cmp.Or(b.m.Tenant, string(b.m.Principal.Identity()))
}

func (b bucketWrites) Names() (objstore.Namespace, error) {
	return b.n.origins.Writer(b.m.Bucket, b.m.Principal.Identity())
}

func (b bucketWrites) Stats() *staging.Stats          { return &b.n.staging.Stats }
func (b bucketWrites) Create() (*staging.File, error) { return b.n.staging.Create(b.tenant()) }

func (b bucketWrites) Store(ctx context.Context, f *staging.File, key, previous string) (objstore.Info, error) {
	content, syncErr := f.Content()
	w, err := b.n.origins.Writer(b.m.Bucket, b.m.Principal.Identity())
	if err = errors.Join(syncErr, err); err != nil {
		return objstore.Info{}, err
	}
	info, err := w.Put(ctx, key, content, previous)
	if err == nil {
		b.n.seeder.Seed(ctx, b.m.Bucket.Object(info), content)
	}
	return info, err
}

func (b bucketWrites) Moved(ctx context.Context, m objstore.Moved) {
	b.n.seeder.Copy(ctx, b.m.Bucket.Object(m.From), b.m.Bucket.Object(m.To))
	b.Removed(m.From)
}

func (b bucketWrites) Removed(info objstore.Info) { b.n.replaced(b.m.Bucket, []objstore.Info{info}) }

// peerWrites implements [writable.Backend] and [writable.Deferred]. The writeback service updates
// the cache when a change reaches the origin.
type peerWrites struct {
	*writeback.Client
	direct bucketWrites
}

func (p peerWrites) Names() (objstore.Namespace, error) { return p.Client, nil }
func (p peerWrites) Stats() *staging.Stats              { return p.direct.Stats() }
func (p peerWrites) Removed(objstore.Info)              {}

func (p peerWrites) Moved(ctx context.Context, m objstore.Moved) {
	if !journal.IsPending(m.To.ETag) {
		p.direct.Moved(ctx, m)
	}
}

var _ writable.Deferred = peerWrites{}
