package warm

import (
	"path"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// DirTargetMarker follows the tenant in the name of the target of "shardwell warm DIR". It is in upper case, unlike the
// name of any Dataset.
const DirTargetMarker = "/DIR-"

// exemptions selects the objects of the tenants' copy that an eviction spares: those that some rules
// cover, and the content of files that await upload. A nil pointer selects none.
type exemptions struct {
	rules     []dataset.Rule
	allScopes bool     // also select from the nodes' copy
	viewers   []string // if set, the notes name only the rules of these tenants
}

// exemptionsIn returns the exemptions for those of the rules that concern dirs in the inventory's zones.
func (p *inventory) exemptionsIn(dirs []evict.Dataset, rules []dataset.Rule) *exemptions {
	zones := p.zoneSet(p.zones...)
	isElsewhere := func(r dataset.Rule) bool { return !zones.Overlaps(r.Zones) || !overlapsAny(r.Dataset, dirs) }
	return &exemptions{rules: slices.DeleteFunc(slices.Clone(rules), isElsewhere)}
}

// lastingRules returns the rules whose data no eviction of the tenants' copy may take: reservations, pins and mounted
// snapshots. For those, the cache may have the last copy of an overwritten version.
func (p *inventory) lastingRules() []dataset.Rule {
	rules := slices.Clone(p.registry.Reservations())
	for _, pin := range p.existingPins() {
		rules = append(rules, pin.Rule)
	}
	for _, m := range p.registry.Mounts() {
		if m.Snapshot != "" {
			rules = append(rules, m)
		}
	}
	return rules
}

func overlapsAny(ds evict.Dataset, others []evict.Dataset) bool {
	return slices.ContainsFunc(others, func(other evict.Dataset) bool { return overlap(ds, other) })
}

func (e *exemptions) has(obj chunk.Object) bool { return e.noteFor(obj) != "" }

// noteFor returns the entry of Status.Kept that explains why obj is spared, or "" if it is not.
func (e *exemptions) noteFor(obj chunk.Object) string {
	if e == nil || (!e.allScopes && !objstore.BucketOf(obj).IsShared()) {
		return ""
	}
	// A file that is read before its upload has ended is cached as a version of its mount's journal.
	if dir, name := path.Split(obj.Key); strings.HasPrefix(name, objstore.JournalName) {
		obj.Key = dir
		return "the pending uploads to " + obj.URI()
	}
	i := slices.IndexFunc(e.rules, func(r dataset.Rule) bool { return r.Dataset.MayNeed(obj, r.Files) })
	if i < 0 {
		return ""
	}
	if e.viewers != nil && !slices.Contains(e.viewers, e.rules[i].Owner()) {
		return "the files that others have mounted or pinned"
	}
	return noteOn(e.rules[i])
}

// noteOn returns the entry of Status.Kept for the data of a rule.
func noteOn(r dataset.Rule) string { return dataset.URI(r.Dataset) + " for " + purposeOf(r) }

func purposeOf(r dataset.Rule) string {
	switch {
	case r.IsUserPin():
		return "the pin of " + r.Owner()
	case strings.Contains(r.Name, DirTargetMarker):
		return "a running warm-up"
	case r.Name != "":
		return "the Dataset " + r.Name
	case r.Rank != dataset.Pinned:
		return "a mounted snapshot"
	case r.Snapshot != "":
		return "the pinned snapshot " + r.Snapshot
	}
	return "a pin"
}

// excludeSpared removes from the listing what the exemptions select. The administrator's listing names the tenants'
// copy only if the nodes share theirs with tenants.
func (p *pass) excludeSpared() {
	isShared := func(ds evict.Dataset) bool { return bucketOf(ds).IsShared() }
	if p.spared == nil || (!p.spared.allScopes && !slices.ContainsFunc(p.datasets, isShared)) {
		return
	}
	rest := new(objectList)
	for _, obj := range p.objects.all() {
		if note := p.spared.noteFor(obj); note != "" {
			p.status.Kept = addNote(p.status.Kept, note)
		} else {
			rest.add(obj, time.Time{}, "")
		}
	}
	p.objects = rest
}
