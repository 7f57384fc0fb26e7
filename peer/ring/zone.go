package ring

import (
	"maps"
	"slices"
)

// noMembers is the table of a zone that does not exist.
var noMembers = build(nil, nil)

// buildZones gives t a table for each zone. members is sorted by ID, and prev may be nil.
func (t *Table) buildZones(prev *Table, members []Member) {
	byZone := make(map[string][]Member)
	for _, m := range members {
		byZone[m.Zone] = append(byZone[m.Zone], m)
	}
	t.zoneNames = slices.Sorted(maps.Keys(byZone))
	t.zones = make(map[string]*Table, len(byZone))
	for name, members := range byZone {
		var old *Table
		if prev != nil && len(prev.zones) > 1 { // a zone must not share the cluster's assigner
			old = prev.zones[name]
		}
		switch {
		case len(byZone) == 1:
			t.zones[name] = t
		case old != nil && old.consistsOf(members):
			t.zones[name] = old
		default:
			t.zones[name] = build(old, members)
		}
	}
}

func (t *Table) consistsOf(members []Member) bool {
	differs := func(m Member) bool { return t.byID[m.ID] == nil || *t.byID[m.ID] != m }
	return t.Len() == len(members) && !slices.ContainsFunc(members, differs)
}

// Zones returns the names of all zones, sorted. Members without a zone form the zone "". Call it only on a table from
// [Build], not on a table from [Table.Zone]. The caller must not modify the result.
func (t *Table) Zones() []string { return t.zoneNames }

// Zone returns a table that contains only the members in the named zone. The table is empty if name is not in
// [Table.Zones].
func (t *Table) Zone(name string) *Table {
	if zone := t.zones[name]; zone != nil {
		return zone
	}
	return noMembers
}

// UsesOtherZones reports whether readers in the zone must use other zones. That is the case if the zone has no live
// owner but another zone has one.
func (t *Table) UsesOtherZones(zone string) bool {
	return t.Zone(zone).standby != nil && t.standby == nil
}

// Serving returns the table in which readers in the given zone look up the owner of k. That is normally the zone's own
// table. If the zone must use other zones ([Table.UsesOtherZones]), its keys are divided among them in proportion to
// their weights.
func (t *Table) Serving(zone string, k Key) *Table {
	if t.UsesOtherZones(zone) {
		zone = t.Acting(k).Zone
	}
	return t.Zone(zone)
}
