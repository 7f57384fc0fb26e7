package node

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore"
)

// newMountInterval is how often the node looks for new mounts whose pins it should reload.
const newMountInterval = 500 * time.Millisecond

// escapePattern makes a URI a literal source of a warm-up.
var escapePattern = strings.NewReplacer(`\`, `\\`, `*`, `\*`, `?`, `\?`, `[`, `\[`, `{`, `\{`, `}`, `\}`).Replace

// ApplyToDir implements [control.DirWarmer].
func (n *Node) ApplyToDir(
	ctx context.Context, user *fuse.User, dir string, action warm.Action, t *warm.Target,
	report func(*warm.Status) error,
) error {
	return n.doInMount(ctx, user, dir, t.GetForce(), func(ctx context.Context, m *mount.Mount) error {
		ds := datasetOf(m, dir)
		isEviction := action == warm.Evict || action == warm.PlanEviction
		if isEviction && dir != m.Dir && n.isFile(ctx, m, ds.Prefix) {
			ds.Prefix = strings.TrimSuffix(ds.Prefix, "/")
		}
		if user == nil && n.showsOwnCopy(m) { // a pin of the administrator reloads by itself, and serves outages
			target := &warm.Target{
				Sources: []string{escapePattern(dataset.URI(ds))}, PinFor: t.GetPinFor(), Force: t.GetForce(),
			}
			return n.withNames(n.warm.Apply(ctx, action, target, report))
		}
		return n.warm.ApplyToDir(ctx, action, warm.Dir{
			Dataset: ds, Access: func() ([]byte, error) { return accessTo(m, dir) },
			Tenant: actingTenant(m, user), Teams: n.TeamsOf(cmp.Or(user, m.User)), ByAdmin: user == nil,
			PinFor: t.GetPinFor().AsDuration(), Force: t.GetForce(), QuotaBytes: m.Tuning().QuotaBytes,
		}, report)
	})
}

// isFile reports whether m shows a file in place of the directory with the given prefix.
func (n *Node) isFile(ctx context.Context, m *mount.Mount, prefix string) bool {
	metadata := m.Principal.Metadata(n.metadata)
	query := objstore.Query{Bucket: m.Bucket}
	page, _, err := metadata.List(ctx, query, objstore.ListRequest{Prefix: prefix, Limit: 1})
	if err != nil || len(page.Objects) > 0 {
		return false
	}
	_, _, err = metadata.Head(ctx, query, strings.TrimSuffix(prefix, "/"))
	return err == nil
}

// TeamsOf returns the teams of a user, who may be nil; see [config.Config.TeamsOf].
func (n *Node) TeamsOf(user *fuse.User) []string {
	if user == nil {
		return nil
	}
	return n.cfg.TeamsOf(user.GID, user.Groups)
}

// ReleasePins implements [control.DirWarmer].
func (n *Node) ReleasePins(ctx context.Context, owner string, uris []string) (status *warm.Status, err error) {
	err = n.doJoined(ctx, func(ctx context.Context) error {
		status, err = n.warm.ReleasePins(ctx, owner, uris)
		return err
	})
	return status, err
}

// showsOwnCopy reports whether m is a mount of the administrator that shows what a warm-up of its URI would load.
func (n *Node) showsOwnCopy(m *mount.Mount) bool {
	uri, _ := config.ParseURI(m.URI) // it has been parsed before
	own, _, err := auth.Locate(n.cfg, uri)
	isLive := m.Options.Snapshot == ""
	return err == nil && m.Tenant == "" && m.Principal.IsNode() && own.Origin == m.Bucket.Origin && isLive
}

// actingTenant returns the tenant to whom work on a mount is charged. The administrator acts for the mount's tenant.
func actingTenant(m *mount.Mount, user *fuse.User) string {
	if user != nil {
		return auth.UserName(user.UID)
	}
	return cmp.Or(m.Tenant, dataset.RootTenant)
}

// datasetOf returns the dataset that a directory in m shows.
func datasetOf(m *mount.Mount, dir string) evict.Dataset {
	ds := m.Dataset()
	if dir != m.Dir {
		ds.Prefix += strings.TrimPrefix(dir, m.Dir+"/") + "/"
	}
	return ds
}

// pathOf is the inverse of datasetOf.
func pathOf(m *mount.Mount, ds evict.Dataset) string {
	return filepath.Join(m.Dir, strings.TrimPrefix(ds.Prefix, m.Prefix))
}

// reloadUserPins loads the lost parts of a tenant's pins with the credentials of each new mount of that tenant, until
// ctx is done. It also keeps the sizes of the pins current.
func (n *Node) reloadUserPins(ctx context.Context) {
	var reloads sync.WaitGroup
	defer reloads.Wait()
	reloads.Go(func() { n.measurePinsRegularly(ctx) })
	var known map[*mount.Mount]bool
	for backoff.Sleep(ctx, newMountInterval) == nil {
		current := make(map[*mount.Mount]bool)
		for _, m := range n.mounts.All() {
			current[m] = true
			if !known[m] && m.Options.Snapshot == "" {
				reloads.Go(func() { n.reloadPinsOf(ctx, m) })
			}
		}
		known = current
	}
}

func (n *Node) reloadPinsOf(ctx context.Context, m *mount.Mount) {
	access := func(part evict.Dataset) ([]byte, error) {
		if current, _ := n.mounts.Containing(ctx, m.Dir, nil); current != m {
			return nil, errors.New("the mount has ended")
		}
		if !n.restorer.UserPinsFit() { // they would take the space of running jobs
			return nil, errors.New("the pins of all users no longer fit in the zone's cache")
		}
		return accessTo(m, pathOf(m, part))
	}
	for _, owner := range append(n.TeamsOf(m.User), actingTenant(m, nil)) {
		n.warm.ReloadPins(ctx, owner, m.Dataset(), access)
	}
}
