package cluster

import (
	"bytes"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
)

// Members join, restart, drain and leave at random, so zones appear and shrink to nothing. The oracle is a
// separate cluster without labels for each zone, and one of all members for names.
func TestZonesPlaceLikeSeparateClusters(t *testing.T) {
	shorttest.Skip(t)
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	zones := []string{"", "a", "b"}
	home := zones[random.IntN(len(zones))]
	create := func(zone string) *Placement { return newPlacement("self", zone, chunk.DefaultGeometry(), 0, time.Hour) }
	var warnings bytes.Buffer
	view := View{Ring: create(home), log: slog.New(slog.NewTextHandler(&warnings, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	whole := create("")
	separate := map[string]*Placement{"": create(""), "a": create(""), "b": create("")}
	all := []member.Member{{ID: "self", Zone: home, NoOwner: true}}
	show := func(p *Placement, zones ...string) (hasOwner bool) {
		var members []member.Member
		for _, m := range all {
			if slices.Contains(zones, m.Zone) {
				m.Zone = ""
				members = append(members, m)
				hasOwner = hasOwner || (m.State == member.Alive && !m.NoOwner && !m.Draining)
			}
		}
		if err := p.update(members); err != nil {
			t.Fatal(err)
		}
		return hasOwner
	}
	wasRemote := false
	for step := range 30 {
		switch i := random.IntN(len(all) + 1); {
		case i == 0 || i == len(all):
			all = append(all, member.Member{ID: fmt.Sprint(step), Zone: zones[random.IntN(len(zones))]})
		case step%4 == 0:
			all[i].State = member.Restarting
		case step%4 == 1:
			all[i].Draining = true
		default:
			all = slices.Delete(all, i, i+1)
		}
		warnings.Reset()
		view.update(slices.Clone(all))
		show(whole, zones...)
		serving := slices.DeleteFunc(slices.Clone(zones), func(zone string) bool { return !show(separate[zone], zone) })
		remote := len(serving) > 0 && !slices.Contains(serving, home)
		if !remote {
			serving = []string{home}
		}
		if (warnings.Len() > 0) != (remote && !wasRemote) {
			t.Fatalf("step %d: served by %q, with the warnings %q", step, serving, &warnings)
		}
		wasRemote = remote
		for _, zone := range zones {
			if got := view.Ring.ReadsFrom(zone); got != (remote || zone == home) {
				t.Fatalf("step %d: served by %q, but ReadsFrom(%q) = %v", step, serving, zone, got)
			}
		}
		for range 50 {
			key := random.Uint64()
			if got, want := view.Ring.NameOwners(key, nil), whole.NameOwners(key, nil); !slices.Equal(got, want) {
				t.Fatalf("step %d: NameOwners = %v, want %v", step, got, want)
			}
			owners := view.Ring.Owners(key, nil)
			if !slices.ContainsFunc(serving, func(zone string) bool { return slices.Equal(owners, separate[zone].Owners(key, nil)) }) {
				t.Fatalf("step %d: Owners = %v, want those of one of the zones %q", step, owners, serving)
			}
			if got, want := view.Ring.EarlierOwners(key, nil), separate[home].EarlierOwners(key, nil); !remote && !slices.Equal(got, want) {
				t.Fatalf("step %d: EarlierOwners = %v, want %v", step, got, want)
			}
			owners = view.Ring.RemoteOwners(key, owners)
			for zone, p := range separate {
				if want := p.Owners(key, nil); len(want) > 0 && !slices.Contains(owners, want[0]) {
					t.Fatalf("step %d: %v lacks the owner in zone %q", step, owners, zone)
				}
			}
		}
	}
}
