package mount

import (
	"context"
	"fmt"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/readonly/namespace"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/hubcache"
)

// A hubCache is the state of a mount with the option hubCache.
type hubCache struct {
	names  []string // bucket names of the mount's URI and of the option hubRepo
	layout *hubcache.Layout
	refs   map[string][]byte // nil for a resumed mount, whose session has them
}

// withHubCacheDefaults lets the owner of a Hub cache create files in it. It rejects a request for features
// that a Hub cache lacks.
func withHubCacheDefaults(opts config.Config, requested map[string]string) (config.Config, error) {
	if _, ok := requested["dirMode"]; !ok {
		opts.DirMode |= 0o200
	}
	return opts, nil
}

// resolveHubCache chooses the commits of a new Hub cache, whose principal has resolved the first.
func (m *Mount) resolveHubCache(ctx context.Context) error {
	commits := []string{m.Bucket.Name}
	for _, name := range m.hub.names[1:] {
		b, err := m.Principal.Resolve(ctx, m.Options, name)
		if err != nil {
			return fmt.Errorf("option hubRepo: %w", err)
		}
		commits = append(commits, b.Name)
	}
	m.hub.layout = hubcache.NewLayout(commits)
	m.hub.refs = hubcache.Refs(m.hub.names, commits)
	return nil
}

// configureHubCache changes the session of m from its first repository to the layout of all.
func (mgr *Manager) configureHubCache(m *Mount, c *fuse.Config) {
	layout := m.hub.layout
	c.Metadata = hubcache.View{
		Layout: layout, Source: c.Metadata, AllowStale: m.Principal.AcceptsStale(),
		OnAdd: func(ctx context.Context) { mgr.commitAdded(ctx, m) },
	}
	c.Data = layout.Data(c.Data)
	// No listing may hide a commit that is yet to be added. The view answers from the metadata cache.
	c.Consistency = namespace.Consistency{Mode: namespace.ModeOpen}
}

// commitAdded records and claims the current commits of a Hub cache.
func (mgr *Manager) commitAdded(ctx context.Context, m *Mount) {
	mgr.tune(ctx, m)
	m.renewMu.Lock()
	defer m.renewMu.Unlock()
	if err := mgr.saveRecord(m, m.request()); err != nil {
		mgr.log.Warn("cannot save a new commit; a restart will close its open files", "dir", m.Dir, "error", err)
	}
}

// Datasets returns all datasets that m exposes. Only a Hub cache has more than [Mount.Dataset].
func (m *Mount) Datasets() (all []evict.Dataset) {
	if m.hub == nil {
		return []evict.Dataset{m.Dataset()}
	}
	for _, commit := range m.hub.layout.Commits() {
		all = append(all, evict.Dataset{Origin: m.Bucket.Origin, Bucket: commit})
	}
	return all
}
