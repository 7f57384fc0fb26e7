package ring

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var firstJoin = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// joinedInWaves returns members with random IDs in the order of their joins. The waves have the given
// sizes and start gap apart. The members of a wave join within a tenth of the gap.
func joinedInWaves(seed uint64, gap time.Duration, sizes ...int) (members []Member) {
	random := rand.New(rand.NewPCG(seed, 0))
	for wave, size := range sizes {
		for i := range size {
			at := firstJoin.Add(time.Duration(wave)*gap + gap/10*time.Duration(i)/time.Duration(size)).UnixNano()
			members = append(members, Member{ID: fmt.Sprintf("%x", random.Uint64()), FirstJoined: at, Started: at})
		}
	}
	return members
}

// lostShare returns the share of the partitions whose owner in before is neither their owner nor a likely
// owner in after, and the mean number of likely owners. An owner whose process saw before loses nothing.
func lostShare(before, after *Table, now time.Time) (lost, asked float64) {
	const stride = 13
	for part := 0; part < Partitions; part += stride {
		k := keyIn(part)
		likely := after.LikelyOwners(k, now, nil)
		asked += float64(len(likely)) * stride / Partitions
		holder := after.Member(before.Owner(k).ID)
		witness := before.Member(after.Owner(k).ID)
		if witness != nil && witness.Started == after.Owner(k).Started {
			continue
		}
		if holder != after.Owner(k) && !slices.Contains(likely, holder) {
			lost += float64(stride) / Partitions
		}
	}
	return lost, asked
}

// However a cluster grew, newcomers locate 98% of the data that was cached after any wave.
func TestLikelyOwnersLocateDataOfEarlierRings(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed: %d", seed)
	random := rand.New(rand.NewPCG(seed, 1))
	var waves []int
	for range 2 + random.IntN(6) {
		waves = append(waves, 1+random.IntN(20))
	}
	for name, sizes := range map[string][]int{
		"at once":    {4, 28},
		"one by one": append([]int{4}, slices.Repeat([]int{1}, 28)...),
		"from one":   {1, 1, 30},
		"doubling":   {4, 4, 8, 16, 32, 64, 128},
		"random":     waves,
	} {
		members := joinedInWaves(seed, 10*time.Minute, sizes...)
		if name == "random" {
			for i := range members {
				members[i].Weight = 1 + random.IntN(4)
			}
		}
		after := mustBuild(t, nil, members)
		now := time.Unix(0, members[len(members)-1].Started).Add(time.Minute)
		for _, wave := range []int{0, random.IntN(len(sizes) - 1)} {
			size := 0
			for _, n := range sizes[:wave+1] {
				size += n
			}
			lost, asked := lostShare(mustBuild(t, nil, members[:size]), after, now)
			t.Logf("%s, %d to %d members: %.2f%% lost, %.1f asked", name, size, len(members), 100*lost, asked)
			if lost > 0.02 {
				t.Errorf("%s: %.1f%% of the data of %d members is lost, want at most 2%%", name, 100*lost, size)
			}
		}
	}
}

func TestLikelyOwnersInSpecialHistories(t *testing.T) {
	now := firstJoin.Add(3 * time.Hour)
	for name, change := range map[string]func(members []Member) (before []Member){
		"the first members restarted after the growth": func(members []Member) []Member {
			before := slices.Clone(members[:4])
			for i := range before {
				members[i].Started = now.UnixNano()
			}
			return before
		},
		"the first members are draining": func(members []Member) []Member {
			before := slices.Clone(members[:4])
			for i := range before {
				members[i].NoOwner = true
				members[i].Draining = true
			}
			return before
		},
		"all but the first member joined at the same instant": func(members []Member) []Member {
			for i := 1; i < len(members); i++ {
				members[i].FirstJoined = now.UnixNano()
				members[i].Started = now.UnixNano()
			}
			return members[:1]
		},
		"each wave joined at one instant": func(members []Member) []Member {
			for i := range members {
				members[i].FirstJoined = members[i/4*4].FirstJoined
				members[i].Started = members[i].FirstJoined
			}
			return members[:4]
		},
		"clocks are wrong by up to 20 minutes": func(members []Member) []Member {
			for i := range members {
				members[i].FirstJoined += int64(i%3-1) * int64(20*time.Minute)
				members[i].Started = members[i].FirstJoined
			}
			return members[:4]
		},
		"a member returns after it was removed": func(members []Member) []Member {
			members[0].Started = now.UnixNano()
			return members[1:]
		},
	} {
		members := joinedInWaves(1, time.Hour, 4, 4)
		before := mustBuild(t, nil, change(members))
		lost, _ := lostShare(before, mustBuild(t, nil, members), now)
		if lost > 0.02 {
			t.Errorf("%s: %.1f%% of the data is lost", name, 100*lost)
		}
	}
}

// Cold reads stop asking other members: soon after a brief ownership, and a day after a long one.
func TestLikelyOwnersExpire(t *testing.T) {
	for gap, retention := range map[time.Duration]time.Duration{
		time.Second:      3 * time.Minute,
		1000 * time.Hour: 25 * time.Hour,
	} {
		members := joinedInWaves(1, gap, 4, 28)
		table := mustBuild(t, nil, members)
		last := time.Unix(0, members[len(members)-1].Started)
		_, early := lostShare(table, table, last.Add(retention/2))
		_, late := lostShare(table, table, last.Add(retention))
		if early == 0 || late != 0 {
			t.Errorf("gap %v: %.2f members asked after %v and %.2f after twice that", gap, early, retention/2, late)
		}
	}
}

// The library does not expose its ring positions, so a lineage computes them again. Walking them clockwise
// under the load bound must give every partition the owner that the library gave it.
func TestLineageAgreesWithLibrary(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		size := rapid.IntRange(2, 40).Draw(rt, "size")
		members := joinedInWaves(rapid.Uint64().Draw(rt, "seed"), time.Hour, size)
		for i := range members {
			members[i].Weight = 1 // the bound applies to each virtual member
		}
		table := mustBuild(t, nil, members)
		positions := table.lineage.positions
		bound := int(math.Ceil(float64(Partitions) / float64(size) * LoadBound))
		load := make(map[*joiner]int)
		for part := range Partitions {
			i := table.lineage.search(part) % len(positions)
			for load[positions[i].member] == bound {
				i = (i + 1) % len(positions)
			}
			got := positions[i].member
			load[got]++
			if want := table.Owner(keyIn(part)).ID; got.id != want {
				rt.Fatalf("partition %d: the lineage gives %s, the library %s", part, got.id, want)
			}
		}
	})
}

// All but a thousandth of the partitions belong to one of the members that LikelyOwners considers.
func TestRanksCoverTheOverflow(t *testing.T) {
	for _, size := range []int{8, 32, 128} {
		table := mustBuild(t, nil, joinedInWaves(1, time.Hour, size))
		positions := table.lineage.positions
		beyond := 0
		for part := range Partitions {
			var passed []*joiner
			for i := table.lineage.search(part); ; i++ {
				m := positions[i%len(positions)].member
				if m.id == table.Owner(keyIn(part)).ID {
					break
				}
				if !slices.Contains(passed, m) {
					passed = append(passed, m)
				}
			}
			if _, ranks := overflowOf(part); len(passed) >= ranks {
				beyond++
			}
		}
		if beyond > Partitions/1000 {
			t.Errorf("%d members: %d partitions went further than their ranks", size, beyond)
		}
	}
}
