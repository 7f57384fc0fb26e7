package node

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"math"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/report"
)

var _ control.UserNode = (*Node)(nil)

// Budget returns the node's top-level budget, to which memory, disk space and file descriptors are charged.
func (n *Node) Budget() *budget.Budget { return n.budget }

// UmountFor implements [control.UserNode].
func (n *Node) UmountFor(ctx context.Context, user *fuse.User, dir string) error {
	return n.requests.do(ctx, func(ctx context.Context) error { return n.mounts.UnmountFor(ctx, user, dir) })
}

// RenewFor implements [control.UserNode].
func (n *Node) RenewFor(ctx context.Context, uid uint32, dir string, previous, next auth.Credentials) error {
	return n.requests.do(ctx, func(ctx context.Context) error {
		return n.mounts.RenewFor(ctx, uid, dir, previous, next)
	})
}

// StatusFor implements [control.UserNode].
func (n *Node) StatusFor(ctx context.Context, uid uint32) (st *report.Status, err error) {
	err = n.requests.do(ctx, func(ctx context.Context) (err error) {
		st, err = n.admin.TenantStatus(ctx, auth.UserName(uid))
		return err
	})
	return st, err
}

// doInMount is like doJoined for an action on the mount that contains dir. A nil user is the administrator, who alone
// may use force.
func (n *Node) doInMount(
	ctx context.Context, user *fuse.User, dir string, force bool, action func(context.Context, *mount.Mount) error,
) error {
	if force && user != nil {
		return errors.New("--force evicts the data of other users: remove it, or ask an administrator")
	}
	return n.doJoined(ctx, func(ctx context.Context) error {
		m, err := n.mounts.Containing(ctx, dir, user)
		if err != nil {
			return err
		}
		return action(ctx, m)
	})
}

// WarmDir implements [control.DirWarmer].
func (n *Node) WarmDir(
	ctx context.Context, user *fuse.User, dir string, force bool, report func(*warm.Status) error,
) error {
	return n.doInMount(ctx, user, dir, force, func(ctx context.Context, m *mount.Mount) error {
		if m.Tuning().CachePolicy == "none" {
			return errors.New(m.Dir + " has the cache policy none: mount it with another to warm it")
		}
		tenant := actingTenant(m, user)
		prefix := tenant + warm.DirTargetMarker + n.id + "-"
		n.releaseAbandoned(ctx, prefix)
		// The target retains no more than the mount does: it has no pin, and ends with this call.
		target := &warm.Target{
			Name:            prefix + processTag + rand.Text(),
			Tenant:          tenant,
			Force:           force,
			Zones:           []string{n.cfg.Zone},
			RefreshInterval: durationpb.New(time.Hour), // only extends the reservation; the first result ends the call
			LimitBytes:      cmp.Or(m.Tuning().QuotaBytes, math.MaxInt64),
		}
		if tenant == m.Tenant && m.User == nil { // a Pod's volume
			target.LimitBytes = n.limitBesideDatasets(tenant, target.LimitBytes)
		}
		return n.warm.SyncUntilCached(ctx, target, func() ([]byte, error) { return accessTo(m, dir) }, report)
	})
}

// processTag distinguishes the targets of this process from those of the node's earlier daemons.
var processTag = rand.Text()[:8]

// releaseAbandoned releases the targets with the given prefix that a killed daemon has left behind. Their reservations
// would count against the tenant's limit when the command resumes.
func (n *Node) releaseAbandoned(ctx context.Context, prefix string) {
	for _, name := range n.warm.Targets() {
		if strings.HasPrefix(name, prefix) && !strings.HasPrefix(name, prefix+processTag) {
			_ = n.warm.Release(ctx, name) // after a failure, the reservation expires
		}
	}
}

// limitBesideDatasets returns the [warm.Target.LimitBytes] for a volume with the given quota. The limit covers all
// reservations of a namespace. Its Datasets must not use up the volume's quota, and the volume must not push them over
// the namespace's limit, which would end their pins.
func (n *Node) limitBesideDatasets(tenant string, quota int64) int64 {
	var reserved int64
	limit := int64(math.MaxInt64)
	for _, r := range n.policy.Registry.Reservations() {
		if r.Account() == tenant {
			reserved += r.Bytes
			limit = min(limit, r.LimitBytes)
		}
	}
	return reserved + min(quota, limit-reserved)
}

// accessTo returns the [warm.Target.Access] for a directory in m.
func accessTo(m *mount.Mount, dir string) ([]byte, error) {
	req, ca, err := m.OriginRequest(dir)
	if err != nil {
		return nil, err
	}
	access := kubernetes.Access{
		URI: req.URI, Options: req.Options, Credentials: req.Credentials, Tenant: req.Tenant, CA: ca,
	}
	return access.Marshal()
}
