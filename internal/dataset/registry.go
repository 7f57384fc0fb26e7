// Package dataset decides which cached data a node retains.
//
// A dataset is the set of objects in one bucket whose keys start with a prefix, such as
// s3://data/imagenet/. It is the unit of cache policies, quotas and pins. Its type is [evict.Dataset]
// in cache/evict, because the cache evicts by dataset and cannot import this package. The Kubernetes
// resource named Dataset is in deploy/api.
//
// The [Registry] tracks, across the cluster, which datasets are in use, pinned or replicated.
// The [Policy] combines the registry with the ring to answer the cache's admission and eviction
// queries. The [Store] reports and changes the contents of the local cache for warm-ups, rebalancing
// and status.
//
// See docs/design/control-plane.md.
package dataset

import (
	"context"
	"log/slog"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/replicated"
)

// Limits apply to the whole cluster. The cache scans these tables to classify an object.
const (
	maxClaims          = 4096 // distinct claims; tenants have a separate table
	maxClaimsPerTenant = maxClaims / 16
	maxPins            = 1024
	maxReplications    = 1024

	// claimFlushTimeout is the longest delay that an unresponsive member can add to a mount.
	claimFlushTimeout = 100 * time.Millisecond
	// pinFlushTimeout gives the neighbors time to write a pin to disk.
	pinFlushTimeout = 2 * time.Second
)

// A Claim states that a dataset is in use and how it should be cached. Identical claims from many
// nodes count as one. The administrator's claims and pins override those of tenants. Otherwise each
// of several overlapping claims applies separately, so a tenant cannot reduce what is cached for another.
type Claim struct {
	Dataset    evict.Dataset
	Policy     evict.Policy
	QuotaBytes int64 // for the whole cluster; zero means no quota

	// Tenant is the namespace or identity whose limit the claim counts against. It is empty for the
	// administrator.
	Tenant string

	// Snapshot keeps overwritten versions in the dataset from being freed.
	Snapshot bool

	// Job is the ID of the warm-up that holds the claim, if any.
	Job string
}

// Config configures a [Registry]. All fields are required.
type Config struct {
	Overlay *replicated.Overlay
	State   StateStore
	Logger  *slog.Logger
}

// A Registry is a node's replica of the cluster's claims, pins and replication rules. It is safe
// for concurrent use. The caller must start [Registry.Run].
type Registry struct {
	cfg          Config
	nodeClaims   *replicated.Set[Claim]
	tenantClaims *replicated.Set[Claim]
	pins         *replicated.Map[pinKey, pinValue]
	replications *replicated.Map[Replication, struct{}]
	reservations *replicated.Map[string, Reservation]

	rules    atomic.Pointer[rules]
	unsaved  atomic.Bool
	onChange func()

	// Lock order: pinMu or reserveMu, then refreshMu or saveMu.
	pinMu     sync.Mutex // makes a capacity check and its pin atomic
	reserveMu sync.Mutex // makes a limit check and its reservation atomic
	refreshMu sync.Mutex
	saveMu    sync.Mutex
}

// NewRegistry returns a registry with the state that the previous process saved.
func NewRegistry(cfg Config) *Registry {
	r := &Registry{cfg: cfg, onChange: func() {}}
	r.nodeClaims = replicated.NewSet(cfg.Overlay, "claims", claimCodec, maxClaims, r.refresh)
	r.tenantClaims = replicated.NewSet(cfg.Overlay, "tenantClaims", claimCodec, maxClaims, r.refresh)
	r.pins = replicated.NewMap(cfg.Overlay, replicated.Config[pinKey, pinValue]{
		Name: "pins", Codec: pinCodec, MaxEntries: maxPins,
		OnChange: func([]pinEntry) { r.commit() },
	})
	r.replications = replicated.NewMap(cfg.Overlay, replicated.Config[Replication, struct{}]{
		Name: "replications", Codec: replicationCodec, MaxEntries: maxReplications,
		OnChange: func([]replicationEntry) { r.commit() },
	})
	r.reservations = replicated.NewMap(cfg.Overlay, replicated.Config[string, Reservation]{
		Name: "reservations", Codec: reservationCodec, MaxEntries: maxSlots,
		OnChange: func([]reservationEntry) { r.refresh() },
	})
	r.load()
	r.rules.Store(r.buildRules(time.Now()))
	return r
}

// SetOnChange sets a function to call when the retention of some object may have changed. Call it
// before the registry is used.
func (r *Registry) SetOnChange(f func()) { r.onChange = f }

// Run replicates, expires and saves the registry until ctx is done.
func (r *Registry) Run(ctx context.Context) {
	var group sync.WaitGroup
	loops := []func(context.Context){
		r.nodeClaims.Run, r.tenantClaims.Run, r.pins.Run, r.replications.Run, r.reservations.Run,
	}
	for _, run := range loops {
		group.Go(func() { run(ctx) })
	}
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for ctx.Err() == nil {
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
		if !time.Now().Before(r.rules.Load().validUntil) {
			r.refresh()
		}
		r.save()
	}
	group.Wait()
}

// Claim registers claims until release is called. They apply to this node at once and reach the
// other members asynchronously. A claim that exceeds the table limits is logged and has no effect,
// so that one tenant cannot prevent another from mounting.
func (r *Registry) Claim(ctx context.Context, claims ...Claim) (release func()) {
	var held []Claim
	for _, c := range claims {
		err := replicated.ErrFull
		if r.withinTenantLimit(c) {
			err = r.setFor(c).Hold(c)
			held = append(held, c)
		}
		if err != nil {
			r.cfg.Logger.Warn("too many datasets in use; cache policy and quota not applied",
				"dataset", URI(c.Dataset), "tenant", c.Tenant)
		}
	}
	r.refresh()
	if len(held) > 0 {
		r.setFor(held[0]).Flush(ctx, claimFlushTimeout)
	}
	return sync.OnceFunc(func() {
		for _, c := range held {
			grace := replicated.ReleaseGrace
			if c.Job != "" {
				grace = 0
			}
			r.setFor(c).Release(c, grace)
		}
		r.refresh()
	})
}

// Exempt lets the cache admit obj regardless of the quotas and policies of mounts, until release is
// called. It is for readers that have no claim, and does nothing if obj is unrestricted.
func (r *Registry) Exempt(ctx context.Context, obj chunk.Object) (release func()) {
	restricts := func(u evict.Use) bool { return (u.QuotaBytes > 0 || u.Policy == evict.None) && u.Covers(obj) }
	rules := r.rules.Load()
	table := rules.tableFor(obj)
	if !slices.ContainsFunc(table.Uses(), restricts) {
		return func() {}
	}
	dir, _ := path.Split(obj.Key) // one claim serves the download of a directory
	claim := Claim{Dataset: evict.Dataset{Origin: obj.Origin, Bucket: obj.Bucket, Prefix: dir}, Policy: evict.LRU}
	if table != rules.admin {
		claim.Tenant = "(get)" // an administrator's claim would replace the tenants' policies with LRU
	}
	return r.Claim(ctx, claim)
}

// Releasing reports whether a released claim is still in effect. It ends within [ReleaseDelay].
func (r *Registry) Releasing() bool { return r.rules.Load().releasing }

// ReleaseDelay bounds the time for which a released claim stays in effect.
const ReleaseDelay = replicated.ReleaseGrace + 2*time.Second

func (r *Registry) setFor(c Claim) *replicated.Set[Claim] {
	if c.Tenant == "" {
		return r.nodeClaims
	}
	return r.tenantClaims
}

func (r *Registry) withinTenantLimit(c Claim) bool {
	if c.Tenant == "" {
		return true
	}
	weight := r.tenantClaims.Weight(c)
	now := time.Now()
	for _, l := range r.tenantClaims.Leases() {
		if l.Key.Tenant == c.Tenant && l.Key != c && l.Live(now) {
			weight += r.tenantClaims.Weight(l.Key)
		}
	}
	return weight <= maxClaimsPerTenant
}

// refresh rebuilds the rules from the replicated tables.
func (r *Registry) refresh() {
	r.refreshMu.Lock()
	defer r.refreshMu.Unlock()
	next := r.buildRules(time.Now())
	previous := r.rules.Swap(next)
	r.unsaved.Store(true)
	if !next.equal(previous) {
		r.onChange()
	}
}

// commit applies a change and writes it to disk.
func (r *Registry) commit() {
	r.refresh()
	r.save()
}
