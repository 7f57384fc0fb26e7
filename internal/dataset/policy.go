package dataset

import (
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

// A Policy tells the cache which chunks this node is responsible for and how to rank them for
// eviction. The exported fields must be set before its first use. Its methods are safe for
// concurrent use and do no I/O.
type Policy struct {
	Self     string // this node's member ID
	Layout   Layout
	Registry *Registry
	Stale    *StaleVersions

	ProtectFor time.Duration  // see [evict.Expiry]
	History    *evict.History // may be nil
	// StandsInFor reports whether this node downloads in place of a member that is alive but sick. It may be nil.
	StandsInFor func(id string) bool

	handingOver atomic.Pointer[[]*ring.Table] // see SetHandingOver
	pinFit      atomic.Pointer[pinFit]        // see IsSurplus

	mu   sync.Mutex
	used ledger // owned bytes of datasets that have a quota
	pins pinLedger

	requestScan func() // see onOutgrownPin; may be nil

	// These are as of the latest scan. They are replaced, never modified.
	reserved reservedUsage
	holdings holdings
}

var _ disk.Policy = (*Policy)(nil)

// Owns implements [disk.Policy]. It reports whether the block's chunk is assigned to this node, or this node stands in
// for its stopped or sick owner. Either way, the node may have the only copy that the zone can use.
func (p *Policy) Owns(obj chunk.Object, id chunk.ObjectID, block uint32) bool {
	index := p.Layout.ChunkOf(block)
	return p.serves(p.Layout.Key(obj, id, index)) || p.IsAssigned(obj, id, index)
}

// serves reports whether readers ask this node for the chunks at a ring position.
func (p *Policy) serves(key ring.Key) bool {
	table := p.Layout.Table()
	acting := table.Acting(key)
	switch {
	case acting == nil:
		return false
	case acting.ID == p.Self:
		return true
	case p.StandsInFor == nil || !p.StandsInFor(acting.ID):
		return false
	}
	for _, m := range table.Fetchers(key, nil) {
		if Alive(m) && m.ID != acting.ID {
			return m.ID == p.Self
		}
	}
	return false
}

// StandsIn implements [disk.Policy].
func (p *Policy) StandsIn(obj chunk.Object, id chunk.ObjectID, block uint32) bool {
	return !p.IsAssigned(obj, id, p.Layout.ChunkOf(block))
}

// IsAssigned reports whether this node is the owner or a replica holder of a chunk.
func (p *Policy) IsAssigned(obj chunk.Object, id chunk.ObjectID, index uint32) bool {
	return p.isPrimary(obj, id, index) || p.HasFullCopy(p.Self, p.Layout.Zone, obj) ||
		slices.Contains(p.ReplicaHolders(obj, id, index), p.Self)
}

// SetHandingOver sets the ring tables under which this node has stored chunks that their new holders may lack. It
// retains the slice.
func (p *Policy) SetHandingOver(tables []*ring.Table) { p.handingOver.Store(&tables) }

// HandsOver implements [disk.Policy].
func (p *Policy) HandsOver(obj chunk.Object, id chunk.ObjectID, block uint32) bool {
	tables := p.handingOver.Load()
	if tables == nil {
		return false
	}
	key := p.Layout.Key(obj, id, p.Layout.ChunkOf(block))
	current := p.Layout.Table()
	return slices.ContainsFunc(*tables, func(t *ring.Table) bool {
		return t != current && slices.Contains(LiveHolders(t, key, p.Replicas(obj)), p.Self)
	})
}

func (p *Policy) expiry() int64 { return evict.Expiry(time.Now(), p.ProtectFor) }

// InUse reports whether obj is pinned or reserved, or is mounted and was read within ProtectFor.
func (p *Policy) InUse(obj chunk.Object, lastRead time.Time) bool {
	class, _ := p.Classify(obj, obj.ID())
	return evict.InUse(class, lastRead.UnixNano(), p.expiry())
}

// Demand returns what more blocks of obj may evict. It leaves out what repeated downloads may evict, which depends on
// the block.
func (p *Policy) Demand(obj chunk.Object, id chunk.ObjectID, a evict.Arrival) evict.Demand {
	class, _ := p.Classify(obj, id)
	past := evict.Past{Known: p.History.Knows(id, time.Now().UnixNano())}
	return evict.NewDemand(class, a, p.expiry(), past)
}

func (p *Policy) isPrimary(obj chunk.Object, id chunk.ObjectID, index uint32) bool {
	owner := p.Layout.Table().Owner(p.Layout.Key(obj, id, index))
	return owner != nil && owner.ID == p.Self
}

// HasFullCopy reports whether a rule asks the given member of a zone to keep all of obj.
func (p *Policy) HasFullCopy(member, zone string, obj chunk.Object) bool {
	for _, rule := range p.Registry.view.Load().replications {
		if rule.Replicas != EveryMember || !rule.Dataset.MayCover(obj) || !rule.Zones.Contains(zone) {
			continue
		}
		for id := range strings.SplitSeq(rule.Members, ",") {
			if id == "" || id == member {
				return true
			}
		}
	}
	return false
}

// Replicas returns the number of copies that this node's zone should keep of each chunk of obj.
func (p *Policy) Replicas(obj chunk.Object) int { return p.ReplicasIn(p.Layout.Zone, obj) }

// ReplicasIn returns the number of copies that the given zone should keep of each chunk of obj.
func (p *Policy) ReplicasIn(zone string, obj chunk.Object) int {
	n := 1
	for _, rule := range p.Registry.view.Load().replications {
		if rule.Replicas > n && rule.Dataset.MayCover(obj) && rule.Zones.Contains(zone) {
			n = min(rule.Replicas, MaxReplicas)
		}
	}
	return n
}

// ReplicaCounts returns the replica counts that rules request in this node's zone, capped at [MaxReplicas]. It omits
// duplicates, counts of 1 and [EveryMember].
func (p *Policy) ReplicaCounts() (counts []int) {
	for _, rule := range p.Registry.view.Load().replications {
		n := min(rule.Replicas, MaxReplicas)
		if n > 1 && rule.Zones.Contains(p.Layout.Zone) && !slices.Contains(counts, n) {
			counts = append(counts, n)
		}
	}
	return counts
}

// ReplicaHolders returns the live members that should store a chunk, which may include this node.
// It returns nil if obj is not replicated.
func (p *Policy) ReplicaHolders(obj chunk.Object, id chunk.ObjectID, index uint32) []string {
	n := p.Replicas(obj)
	if n == 1 {
		return nil
	}
	return LiveHolders(p.Layout.Table(), p.Layout.Key(obj, id, index), n)
}

// Classify implements [disk.Policy]. It returns the eviction class of obj and its rank within that class.
func (p *Policy) Classify(obj chunk.Object, id chunk.ObjectID) (evict.Class, int64) {
	return p.ClassifyStored(obj, id, math.MaxInt64)
}

// ClassifyStored implements [disk.Policy].
func (p *Policy) ClassifyStored(obj chunk.Object, id chunk.ObjectID, lastUse int64) (evict.Class, int64) {
	rules := p.Registry.view.Load()
	if p.Stale.contains(id) && !rules.inSnapshot(obj) {
		return evict.Stale, 0
	}
	table, isAdmin := rules.tableFor(obj)
	class, rank := table.Classify(obj)
	if class < evict.Protected {
		return class, rank
	}
	standing := p.standingOf(rules, obj)
	warmedSince := rules.warmedSince(obj)
	switch {
	case class == evict.Pinned && (isAdmin || standing.pinned):
		return evict.Pinned, rank
	case p.onlyLRU(obj, id):
		return evict.Recent, rank
	case standing.reserved, warmedSince != 0 && lastUse >= warmedSince:
		return evict.Reserved, rank
	case warmedSince != 0 && !rules.isProtectedByMount(obj):
		// A warm-up claims prefixes, which can also cover deleted files and ones that it has not selected. What it
		// has not reached must therefore be able to make room for it, though after other data of the same class.
		return evict.Recent, warmedSince
	case standing.outgrown && !rules.isProtectedByMount(obj):
		return evict.Recent, 0
	}
	return evict.Protected, warmedSince
}
