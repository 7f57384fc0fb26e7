package mount

import (
	"cmp"
	"context"

	"github.com/shardwell/shardwell/fuse/prefetch"
	"github.com/shardwell/shardwell/internal/config"
)

// Tuning returns m's current cache policy, quota and prefetch mode. These values take precedence over m.Options.
func (m *Mount) Tuning() config.Tuning {
	if t := m.tuning.Load(); t != nil {
		return *t
	}
	return m.withDefaults(config.Tuning{})
}

func (m *Mount) withDefaults(t config.Tuning) config.Tuning {
	return config.Tuning{
		CachePolicy: cmp.Or(t.CachePolicy, m.Options.CachePolicy),
		QuotaBytes:  cmp.Or(t.QuotaBytes, int64(m.Options.Quota)),
		Prefetch:    cmp.Or(t.Prefetch, m.Options.Prefetch),
	}
}

// Retune reloads the volume settings of every running mount from [Backend.Tuning] and applies any changes.
func (mgr *Manager) Retune(ctx context.Context) {
	for _, m := range mgr.table.running() {
		mgr.tune(ctx, m)
	}
}

// tune claims m's dataset and sets its prefetch mode, unless it has already done so with the
// current settings. m must have a session.
func (mgr *Manager) tune(ctx context.Context, m *Mount) {
	m.claimMu.Lock()
	defer m.claimMu.Unlock()
	t := m.withDefaults(mgr.cfg.Backend.Tuning(m.volume))
	if m.ended || (m.unclaim != nil && t == m.Tuning()) {
		return
	}
	m.tuning.Store(&t)
	mode, _ := prefetch.ParseMode(t.Prefetch) // validated with the options
	m.Session.SetPrefetch(mode)
	if m.unclaim != nil {
		defer m.unclaim() // after the new claim, so that the dataset stays in use
	}
	m.unclaim = mgr.cfg.Backend.Claim(ctx, m)
}

// endClaim releases m's claim and prevents new ones. A mount that the keeper holds keeps its claim, so
// that peers do not evict the dataset during the restart.
func (mgr *Manager) endClaim(m *Mount) {
	m.claimMu.Lock()
	defer m.claimMu.Unlock()
	if m.unclaim != nil && !m.ended && !m.handedOver.Load() {
		m.unclaim()
	}
	m.ended = true
}
