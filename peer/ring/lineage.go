package ring

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/buraksezer/consistent"
	"github.com/cespare/xxhash/v2"
)

const (
	// MaxLikelyOwners is the most members that [Table.LikelyOwners] returns. If a cluster grows from n to N nodes, one
	// node at a time, a partition has about ln(N/n) owners in turn. [LoadBound] can move the partition to other
	// members, which adds about twice as many candidates.
	MaxLikelyOwners = 12

	// Between minRanks and maxRanks members, clockwise from a partition, count as its possible owners; see overflowOf.
	// The minimum allows for members that were draining or absent, which their join times do not show.
	minRanks = 3
	maxRanks = 10

	// A former owner is assumed to hold data that the new owner lacks for retentionFactor times as long as it was the
	// owner. It may have cached data at the full rate of its link, whereas a move yields to jobs and obeys
	// --rebalance-rate. The factor covers a move that gets 1% of the link. It is generous because a needless question
	// costs a round trip, and a missing one a download.
	retentionFactor = 100
	// minRetention covers the delay before rebalancing starts.
	minRetention = time.Minute
	// maxRetention lets a node hand over 10 TB with 1% of 100 Gbit/s.
	maxRetention = 24 * time.Hour
)

// A lineage holds the ring positions and join times of the members. It is immutable.
type lineage struct {
	joiners   []joiner   // sorted by ID
	positions []position // sorted by hash
	// earliest holds the join times of the oldest members, up to maxRanks. A walk that has passed the oldest
	// member for each rank can find no further owner.
	earliest []int64
}

type joiner struct {
	id     string
	weight int
	joined int64 // Unix nanoseconds
}

// A position is a point of the library's ring, which its API does not expose. TestLineageAgreesWithLibrary
// fails if the library places its points differently.
type position struct {
	hash   uint64
	member *joiner
}

// newLineage returns the lineage of members, which are sorted by ID. It returns old, which may be nil,
// if that is equivalent.
func newLineage(old *lineage, members []Member) *lineage {
	l := new(lineage)
	var times []int64
	for _, m := range members {
		if m.FirstJoined != 0 && (!m.NoOwner || m.Draining) {
			l.joiners = append(l.joiners, joiner{id: m.ID, weight: m.Weight, joined: m.FirstJoined})
			times = append(times, m.FirstJoined)
		}
	}
	if old != nil && slices.Equal(old.joiners, l.joiners) {
		return old
	}
	slices.Sort(times)
	l.earliest = slices.Clone(times[:min(maxRanks, len(times))])
	for i, j := range l.joiners {
		for _, v := range virtualMembers(Member{ID: j.id, Weight: j.weight}) {
			for replica := range replicationFactor {
				hash := xxhash.Sum64(consistent.DefaultReplicaKey(v.name, replica))
				l.positions = append(l.positions, position{hash: hash, member: &l.joiners[i]})
			}
		}
	}
	slices.SortFunc(l.positions, func(a, b position) int { return cmp.Compare(a.hash, b.hash) })
	return l
}

// LikelyOwners appends to buf up to [MaxLikelyOwners] probable former owners of k, which may still hold data that the
// current owner lacks. The member that owned k for longest comes first.
//
// Unlike [History.EarlierOwners], it needs no earlier tables, so it works on a node that has just started. It uses the
// members' join times to reconstruct the ring at each earlier moment. The owner at that moment was one of the first few
// members clockwise from k's partition. The running time is linear in the number of members.
func (t *Table) LikelyOwners(k Key, now time.Time, buf []*Member) []*Member {
	owner := t.Owner(k)
	if owner == nil {
		return buf
	}
	l := t.lineage
	first := l.search(k.Partition())
	chance, ranks := overflowOf(k.Partition())
	earliest := l.earliest[:min(ranks, len(l.earliest))]
	var oldestRoom [maxRanks + 1]*joiner
	oldest := oldestRoom[:0] // of the members passed so far, by join time
	var bestRoom [MaxLikelyOwners + 1]likelyOwner
	best := bestRoom[:0] // by descending weight
	for step := range l.positions {
		m := l.positions[(first+step)%len(l.positions)].member
		if (len(oldest) == ranks && m.joined >= oldest[ranks-1].joined) || slices.Contains(oldest, m) {
			continue
		}
		weight := tenure(m, oldest, chance, ranks, owner.Started, now.UnixNano())
		if weight > 0 && m.id != owner.ID {
			best = insertSorted(best, likelyOwner{m.id, weight}, MaxLikelyOwners,
				func(a, b likelyOwner) bool { return a.weight > b.weight })
		}
		oldest = insertSorted(oldest, m, ranks, func(a, b *joiner) bool { return a.joined < b.joined })
		if slices.EqualFunc(oldest, earliest, func(m *joiner, joined int64) bool { return m.joined == joined }) {
			break
		}
	}
	for _, o := range best {
		buf = append(buf, t.byID[o.id])
	}
	return buf
}

// overflowOf estimates the chance that a member is full when a partition is assigned, and so passes it on clockwise.
// It also returns how many members the partition may therefore reach.
//
// The library assigns the partitions in ascending order. Hardly any member is full during the first two thirds, and
// more than half are at the end. The curve approximates that; see TestRanksCoverTheOverflow.
func overflowOf(part int) (chance float64, ranks int) {
	const (
		minChance  = 1.0 / 32 // for the cases that minRanks covers
		lastChance = 0.6
		steepness  = 8
		negligible = 0.001
	)
	chance = max(minChance, lastChance*math.Pow(float64(part)/Partitions, steepness))
	ranks = int(math.Ceil(math.Log(negligible) / math.Log(chance)))
	return chance, min(max(ranks, minRanks), maxRanks)
}

type likelyOwner struct {
	id     string
	weight float64 // see tenure
}

// search returns the index of the first position clockwise from a partition, or the number of positions.
func (l *lineage) search(part int) int {
	var name [8]byte
	binary.LittleEndian.PutUint64(name[:], uint64(part)) // as the library does
	i, _ := slices.BinarySearchFunc(l.positions, xxhash.Sum64(name[:]),
		func(p position, hash uint64) int { return cmp.Compare(p.hash, hash) })
	return i
}

// tenure estimates for how many nanoseconds m owned a partition. It ignores periods whose data should
// have been handed over by now. ahead holds the oldest members between the partition and m, by join time:
// each of those joins lowered m's rank by one. Its present rank counts only until the current owner
// started, because that owner has seen the later tables. chance and ranks come from overflowOf.
func tenure(m *joiner, ahead []*joiner, chance float64, ranks int, ownerStarted, now int64) (total float64) {
	from := m.joined
	for rank := range min(len(ahead)+1, ranks) {
		until := ownerStarted
		if rank < len(ahead) {
			until = ahead[rank].joined
		}
		length := time.Duration(until - from)
		if mayStillHold(length, time.Duration(now-until)) {
			total += float64(length) * math.Pow(chance, float64(rank))
		}
		from = max(from, until)
	}
	return total
}

// mayStillHold reports whether a former owner may have data that the current one lacks, given for how long it was the
// owner and how long ago that ended.
func mayStillHold(lasted, ago time.Duration) bool {
	return lasted > 0 && ago < minRetention+retentionFactor*min(lasted, maxRetention/retentionFactor)
}

// insertSorted inserts v into s, which is ordered by before, and keeps the first limit elements.
func insertSorted[T any](s []T, v T, limit int, before func(a, b T) bool) []T {
	s = append(s, v)
	for i := len(s) - 1; i > 0 && before(s[i], s[i-1]); i-- {
		s[i], s[i-1] = s[i-1], s[i]
	}
	return s[:min(len(s), limit)]
}
