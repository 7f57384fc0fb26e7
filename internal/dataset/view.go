package dataset

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A view is an immutable index of the live rules, read without locks on the data path. Its tables and
// snapshots omit the rules of other zones.
type view struct {
	zone         string          // of this node
	serving      Zones           // the zones that this node reads from; their claims apply here too
	table        evict.Table     // all ranked rules, and the datasets that were in use
	admin        evict.Table     // the administrator's ranked rules
	warmUps      map[Rule]int64  // their claims, and when this node learned of each, in Unix nanoseconds
	quotas       []evict.Use     // the rules that have a quota
	snapshots    []evict.Dataset // claimed or pinned through a snapshot
	pins         []Pin           // the administrator's
	replications []Rule          // one for each rule that wants several copies
	claims       []Rule
	users        []User
	reservations []Rule
	releasing    bool      // some claim is in its release grace period
	validUntil   time.Time // the first expiry, or the time to renew claims
}

func newView(entries []ruleEntry, zone string, serving Zones, now time.Time) *view {
	v := &view{zone: zone, serving: serving, validUntil: now.Add(ClaimTTL / 10)}
	v.warmUps = make(map[Rule]int64)
	lastUsed := make(map[evict.Dataset]int64) // orders the eviction of idle datasets
	applies := func(r Rule) bool { return r.Zones.Contains(zone) || (r.isClaim() && serving.Overlaps(r.Zones)) }
	v.users = usersIn(entries, func(e ruleEntry) bool { return e.Live(now) })
	var live []ruleEntry
	for _, e := range entries {
		if e.Live(now) {
			live = append(live, e)
		} else if e.Value.isClaim() && applies(e.Value) {
			lastUsed[e.Value.Dataset] = max(lastUsed[e.Value.Dataset], e.Expires.UnixNano())
		}
	}
	slices.SortFunc(live, compareEntries)
	for _, e := range live {
		v.index(e)
		if e.Value.Rank == Unranked || !applies(e.Value) {
			continue
		}
		if e.Value.Snapshot != "" {
			v.snapshots = append(v.snapshots, e.Value.Dataset)
		}
		v.table = append(v.table, e.Value.use())
		if e.Value.Job != "" {
			v.warmUps[e.Value] = now.UnixNano()
		}
		if e.Value.isAdmin() {
			v.admin = append(v.admin, e.Value.use())
		}
	}
	for _, ds := range slices.SortedFunc(maps.Keys(lastUsed), Compare) {
		v.table = append(v.table, evict.Use{Dataset: ds, IdleSince: lastUsed[ds]})
	}
	return v
}

// compareEntries orders entries so that the same rules give equal views.
func compareEntries(x, y ruleEntry) int {
	a, b := &x.Value, &y.Value
	return cmp.Or(cmp.Compare(a.Name, b.Name), Compare(a.Dataset, b.Dataset), cmp.Compare(a.Rank, b.Rank),
		cmp.Compare(a.Policy, b.Policy), cmp.Compare(a.QuotaBytes, b.QuotaBytes),
		cmp.Compare(a.Replicas, b.Replicas), cmp.Compare(a.Members, b.Members), x.Expires.Compare(y.Expires),
		cmp.Compare(a.Zones, b.Zones))
}

func (r Rule) use() evict.Use {
	return evict.Use{
		Dataset: r.Dataset, Policy: r.Policy, QuotaBytes: r.QuotaBytes, Pinned: r.Rank == Pinned, Files: r.Files,
	}
}

// index adds a live rule to the lists that it belongs in.
func (v *view) index(e ruleEntry) {
	rule := e.Value
	if e.Expires.Before(v.validUntil) {
		v.validUntil = e.Expires
	}
	if rule.QuotaBytes > 0 {
		v.quotas = append(v.quotas, rule.use())
	}
	if rule.Replicas > 1 || rule.Replicas == EveryMember {
		v.replications = append(v.replications, rule.replication())
	}
	switch {
	case rule.isClaim():
		v.claims = append(v.claims, rule)
		v.releasing = v.releasing || e.TTL < ClaimTTL
	case rule.Name != "":
		v.reservations = append(v.reservations, rule)
	case rule.Rank == Pinned:
		v.pins = append(v.pins, Pin{rule, e.Expires})
	}
}

func (v *view) equal(other *view) bool {
	return slices.Equal(v.table, other.table) && slices.Equal(v.admin, other.admin) &&
		maps.Equal(v.warmUps, other.warmUps) && slices.Equal(v.replications, other.replications)
}

// tableFor returns the table that governs obj. Tenants' claims apply only to objects that the
// administrator has neither claimed nor pinned.
func (v *view) tableFor(obj chunk.Object) (_ evict.Table, isAdmin bool) {
	governs := func(u evict.Use) bool { return u.Covers(obj) || (u.Pinned && u.MayCover(obj)) }
	if slices.ContainsFunc(v.admin, governs) {
		return v.admin, true
	}
	return v.table, false
}

// continueWarmUps keeps the starts of the warm-ups that were already running in the previous view.
func (v *view) continueWarmUps(previous *view) {
	for claim := range v.warmUps {
		v.warmUps[claim] = cmp.Or(previous.warmUps[claim], v.warmUps[claim])
	}
}

// warmedSince returns the start of the oldest running warm-up whose claims cover obj, or 0.
func (v *view) warmedSince(obj chunk.Object) (first int64) {
	for claim, start := range v.warmUps {
		if claim.Dataset.MayCover(obj) {
			first = min(cmp.Or(first, start), start)
		}
	}
	return first
}

// isProtectedByMount reports whether a mount with the policy [evict.Epoch] covers obj.
func (v *view) isProtectedByMount(obj chunk.Object) bool {
	return slices.ContainsFunc(v.claims, func(r Rule) bool {
		return r.Job == "" && r.Policy == evict.Epoch && r.Dataset.Covers(obj)
	})
}

// inSnapshot reports whether a snapshot may need obj even after it is overwritten.
func (v *view) inSnapshot(obj chunk.Object) bool {
	return slices.ContainsFunc(v.snapshots, func(ds evict.Dataset) bool { return ds.Covers(obj) })
}

// Compare orders datasets by origin, bucket and prefix.
func Compare(a, b evict.Dataset) int {
	return cmp.Or(cmp.Compare(a.Origin, b.Origin), cmp.Compare(a.Bucket, b.Bucket), cmp.Compare(a.Prefix, b.Prefix))
}

// URI returns the dataset in the form that users write.
func URI(ds evict.Dataset) string {
	return chunk.Object{Origin: ds.Origin, Bucket: ds.Bucket, Key: ds.Prefix}.URI()
}
