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

// Zones returns the sorted names of the zones of a table that [Build] returned. Members without a zone form
// the zone "". The caller must not modify the result.
func (t *Table) Zones() []string { return t.zoneNames }

// Zone returns the table of the members of one of [Table.Zones], or an empty table for any other name.
func (t *Table) Zone(name string) *Table {
	if zone := t.zones[name]; zone != nil {
		return zone
	}
	return noMembers
}

// UsesOtherZones reports whether a zone has no live owner while another zone has one.
func (t *Table) UsesOtherZones(zone string) bool {
	return t.Zone(zone).standby != nil && t.standby == nil
}

// Serving returns the table that places the chunks of k for the readers in a zone. That is normally the zone's own
// table. If [Table.UsesOtherZones] is true of the zone, its keys are divided among the other zones in proportion to
// their weights.
func (t *Table) Serving(zone string, k Key) *Table {
	if t.UsesOtherZones(zone) {
		zone = t.Acting(k).Zone
	}
	return t.Zone(zone)
}
