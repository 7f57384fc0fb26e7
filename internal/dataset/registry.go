// Package dataset decides which cached data a node retains.
//
// A dataset is the set of objects in one bucket whose keys start with a prefix, such as
// s3://data/imagenet/. It is the unit of cache policies, quotas and pins. Its type is [evict.Dataset]
// in cache/evict, because the cache evicts by dataset and cannot import this package. The Kubernetes
// resource named Dataset is in deploy/api.
//
// A [Rule] says that a dataset is in use, is pinned or needs extra copies. The [Registry] shares the rules among all
// members. The [Policy] combines the registry with the ring to answer the cache's admission and eviction queries. The
// [Store] reports and changes the contents of the local cache for warm-ups, rebalancing and status.
//
// See docs/design/retention.md.
package dataset

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	// ClaimTTL is how long a claim (see [Registry.Claim]) lasts after all nodes that hold it have crashed.
	ClaimTTL = 10 * time.Minute
	// releaseGrace is enough time for a release to reach all members and for another holder's
	// renewal to follow it.
	releaseGrace = 3 * time.Second
	// ReleaseDelay bounds the time for which a released claim stays in effect.
	ReleaseDelay = releaseGrace + 2*time.Second

	// claimFlushTimeout is the longest delay that an unresponsive member can add to a mount.
	claimFlushTimeout = 100 * time.Millisecond
	// pinFlushTimeout gives the neighbors time to write a pin to disk.
	pinFlushTimeout = 2 * time.Second
)

// Config configures a [Registry]. All fields but Zone are required.
type Config struct {
	Zone    string             // this node's zone
	Table   func() *ring.Table // returns the current table of the cluster
	Overlay *replicated.Overlay
	State   replicated.StateStore
	Logger  *slog.Logger

	// Members and PinShares determine the limits of pins. They are needed only if there are pins.
	Members   func() []member.Member
	PinShares PinShares
}

type (
	ruleTable = replicated.Map[Rule, Rule] // by Rule.key
	ruleEntry = replicated.Entry[Rule, Rule]
)

// A Registry is a node's replica of the cluster's rules. It is safe for concurrent use. The caller must
// start [Registry.Run].
type Registry struct {
	cfg      Config
	admin    *ruleTable
	tenants  *ruleTable // separate, so that tenants cannot fill the administrator's
	view     atomic.Pointer[view]
	onChange func()

	mu      sync.Mutex   // makes a check, its change and the new view atomic; never held during I/O
	held    map[Rule]int // reference counts of this node's claims
	serving Zones        // the result of servingZones with which the claims were last renewed
}

// NewRegistry returns a registry with the rules that the previous process saved.
func NewRegistry(cfg Config) *Registry {
	r := &Registry{cfg: cfg, onChange: func() {}, held: make(map[Rule]int)}
	r.admin = r.newTable("rules")
	r.tenants = r.newTable("tenantRules")
	r.view.Store(new(view))
	r.refresh()
	return r
}

func (r *Registry) newTable(name string) *ruleTable {
	return replicated.NewMap(r.cfg.Overlay, replicated.Config[Rule, Rule]{
		Name:       name,
		Codec:      ruleCodec,
		MaxEntries: maxSlots,
		Weight:     Rule.slots,
		State:      r.cfg.State,
		Logger:     r.cfg.Logger,
		IsLease:    func(e ruleEntry) bool { return e.Value.isClaim() && e.TTL == ClaimTTL },
		OnChange:   r.update,
	})
}

func (r *Registry) tableOf(rule Rule) *ruleTable {
	if rule.isAdmin() {
		return r.admin
	}
	return r.tenants
}

// SetOnChange sets a function to call when the retention of some object may have changed. Call it
// before the registry is used.
func (r *Registry) SetOnChange(f func()) { r.onChange = f }

// Run replicates, renews, expires and saves the rules until ctx is done.
func (r *Registry) Run(ctx context.Context) {
	defer backoff.Every(ctx, time.Second, func(context.Context) {
		if v := r.view.Load(); !time.Now().Before(v.validUntil) || v.serving != r.servingZones() {
			r.update(nil)
		}
	})()
	var group sync.WaitGroup
	group.Go(func() { r.admin.Run(ctx) })
	group.Go(func() { r.tenants.Run(ctx) })
	group.Wait()
}

// CatchUp fetches the rules that have not reached this node yet. Call it before removing pins or data.
func (r *Registry) CatchUp(ctx context.Context) error {
	var group errgroup.Group
	group.Go(func() error { return r.admin.CatchUp(ctx) })
	group.Go(func() error { return r.tenants.CatchUp(ctx) })
	if err := group.Wait(); err != nil {
		return fmt.Errorf("ask for the cluster's pins: %w", err)
	}
	r.update(nil) // a concurrent delivery may have stored a rule without having rebuilt the view yet
	return nil
}

// update rebuilds the view after the tables have changed. received holds the entries from another member, if any. If
// they include a pin or an administrator's replication rule, update saves it to disk, because nobody renews those.
func (r *Registry) update(received []ruleEntry) {
	r.mu.Lock()
	r.refresh()
	r.mu.Unlock()
	if slices.ContainsFunc(received, func(e ruleEntry) bool { return e.Value.isAdmin() && !e.Value.isClaim() }) {
		r.admin.Save()
	}
	mayBeUserPin := func(e ruleEntry) bool { return e.Value.IsUserPin() || (e.Value.Name != "" && e.TTL == 0) }
	if slices.ContainsFunc(received, mayBeUserPin) {
		r.tenants.Save()
	}
}

// refresh renews this node's claims and rebuilds the view. The caller holds r.mu.
func (r *Registry) refresh() {
	if serving := r.servingZones(); serving != r.serving {
		for claim := range r.held {
			_ = r.lease(claim, releaseGrace) // ends it in the earlier zones, unless another holder renews it
		}
		r.serving = serving
	}
	for claim := range r.held {
		_ = r.renew(claim) // Claim has reported a full table
	}
	next := newView(append(r.admin.Entries(), r.tenants.Entries()...), r.cfg.Zone, r.serving, time.Now())
	previous := r.view.Load()
	next.continueWarmUps(previous)
	r.view.Store(next)
	if !next.equal(previous) {
		r.onChange()
	}
}

// servingZones returns the zones whose owners serve this node's reads.
func (r *Registry) servingZones() Zones {
	table := r.cfg.Table()
	if table.UsesOtherZones(r.cfg.Zone) || (r.cfg.Zone == "" && len(table.Zones()) <= 1) {
		return AllZones
	}
	return NewZones(r.cfg.Zone)
}

// scoped returns claim with its Zones defaulted to the zones that serve this node. The caller holds r.mu.
func (r *Registry) scoped(claim Rule) Rule {
	claim.Zones = cmp.Or(claim.Zones, r.serving)
	return claim
}

// newEntry returns an entry that overrides earlier ones for the rule's key. A ttl of zero removes the rule.
func newEntry(rule Rule, ttl time.Duration) ruleEntry {
	return ruleEntry{Key: rule.key(), Value: rule, Version: time.Now().UnixNano(), TTL: ttl}
}

// Claim marks datasets as in use until release is called. Each claim is a rule of rank [InUse] without a Name. It
// applies to this node at once, and reaches the other members asynchronously. A claim that exceeds the limits is logged
// and ignored, so that one tenant cannot prevent another from mounting. A claim without Zones applies to whichever
// zones currently serve this node.
//
// Identical claims share one replicated entry, which any claimant renews after half of its TTL. A release shortens the
// TTL, which prompts the remaining claimants to renew the entry.
func (r *Registry) Claim(ctx context.Context, claims ...Rule) (release func()) {
	var held []Rule
	r.mu.Lock()
	live := slices.Clip(r.view.Load().claims)
	for _, c := range claims {
		err := replicated.ErrFull
		if c.isAdmin() || r.scoped(c).tenantSlots(live) <= maxTenantClaims {
			r.held[c]++
			held = append(held, c)
			live = append(live, r.scoped(c))
			err = r.renew(c)
		}
		if err != nil {
			r.cfg.Logger.Warn("too many datasets in use; cache policy and quota not applied",
				"dataset", URI(c.Dataset), "tenant", c.Tenant)
		}
	}
	r.refresh()
	r.mu.Unlock()
	if len(held) == 0 {
		return func() {}
	}
	table := r.tableOf(held[0])
	table.Flush(ctx, claimFlushTimeout)
	return sync.OnceFunc(func() {
		r.release(held)
		table.Flush(context.WithoutCancel(ctx), claimFlushTimeout) // the node may be about to stop
	})
}

func (r *Registry) renew(claim Rule) error {
	if time.Until(r.tableOf(claim).Get(r.scoped(claim).key()).Expires) > ClaimTTL/2 {
		return nil
	}
	return r.lease(claim, ClaimTTL)
}

// lease writes the entry of claim with the given TTL. The entry has no version, so the writes of all
// claimants replicate as one.
func (r *Registry) lease(claim Rule, ttl time.Duration) error {
	claim = r.scoped(claim)
	return r.tableOf(claim).Set(ruleEntry{Key: claim.key(), Value: claim, TTL: ttl})
}

func (r *Registry) release(claims []Rule) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range claims {
		r.held[c]--
		if r.held[c] > 0 {
			continue
		}
		delete(r.held, c)
		grace := releaseGrace
		if c.Job != "" {
			grace = 0 // it has no other holder
		}
		_ = r.lease(c, grace) // fails only if the claim is not in the table
	}
	r.refresh()
}

// downloadTenant is the tenant of the claims that [Registry.Exempt] makes.
const downloadTenant = "(get)"

// Exempt lets the cache store obj even if a mount's quota or cache policy would refuse it. The exemption lasts until
// release is called. It is meant for reads outside a mount, which have no claim of their own (see [Registry.Claim]).
// Exempt does nothing if no quota or policy restricts obj.
func (r *Registry) Exempt(ctx context.Context, obj chunk.Object) (release func()) {
	restricts := func(u evict.Use) bool { return (u.QuotaBytes > 0 || u.Policy == evict.None) && u.Covers(obj) }
	table, isAdmin := r.view.Load().tableFor(obj)
	if !slices.ContainsFunc(table, restricts) {
		return func() {}
	}
	dir, _ := path.Split(obj.Key) // one claim serves the download of a directory
	claim := Rule{Dataset: evict.Dataset{Origin: obj.Origin, Bucket: obj.Bucket, Prefix: dir}, Policy: evict.LRU}
	if !isAdmin {
		claim.Tenant = downloadTenant // an administrator's claim would replace the tenants' policies with LRU
	}
	return r.Claim(ctx, claim)
}

// Releasing reports whether any released claim is still in effect. Such a claim ends within [ReleaseDelay].
func (r *Registry) Releasing() bool { return r.view.Load().releasing }
