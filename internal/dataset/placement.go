package dataset

import (
	"errors"
	"iter"
	"slices"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	// MaxReplicas is the largest replica count: an owner and all its successors.
	MaxReplicas = 1 + ring.Successors

	// replicaProbes is the number of ring positions searched for distinct racks. With two equal
	// racks, all 40 candidates share a rack with a probability below 1e-11.
	replicaProbes = 8
	// probeStride is 2^64 divided by the golden ratio, which spreads the probes evenly.
	probeStride = 0x9e3779b97f4a7c15
	// partitionKeys is the number of keys in a partition.
	partitionKeys = 1 << 64 / ring.Partitions
)

// A Layout maps the chunks of objects to ring positions.
type Layout struct {
	chunk.Geometry
	StripeThreshold int64 // bytes; an object up to this size has a single owner
	Ring            *ring.History
	Zone            string // this node's zone
}

// Table returns the current ring table for this node's zone. It maps each chunk to its owner in that zone.
func (l Layout) Table() *ring.Table { return l.Ring.Current().Zone(l.Zone) }

// Key returns the ring position of a chunk.
func (l Layout) Key(obj chunk.Object, id chunk.ObjectID, index uint32) ring.Key {
	return ring.KeyOf(id, obj.Size, l.StripeThreshold, index)
}

// SizeOf returns the total size in bytes of the given chunks of obj.
func (l Layout) SizeOf(obj chunk.Object, chunks ...uint32) (total int64) {
	for _, index := range chunks {
		_, n := l.Bytes(obj.Size, l.ChunkSpan(obj.Size, index))
		total += n
	}
	return total
}

// AllChunks returns the indexes of all chunks of obj.
func (l Layout) AllChunks(obj chunk.Object) []uint32 {
	all := make([]uint32, l.Chunks(obj.Size))
	for i := range all {
		all[i] = uint32(i)
	}
	return all
}

// CheckChunks validates an object and chunk indexes that were received from another member. It
// returns the error of [chunk.ParseObject], or an error for an index beyond the object's end.
func (l Layout) CheckChunks(obj chunk.Object, chunks []uint32) error {
	if _, err := chunk.ParseObject(obj.AppendBinary(nil)); err != nil {
		return err
	}
	if len(chunks) > 0 && slices.Max(chunks) >= l.Chunks(obj.Size) {
		return errors.New("chunk index out of range")
	}
	return nil
}

// Alive reports whether m is reachable. It is the usual filter for [Holders].
func Alive(m *ring.Member) bool { return m.State == ring.Alive }

// LiveHolders returns the IDs of up to n live members that should store the chunks at ring position key. If n is 1, it
// returns the acting owner, which is the member that readers send their requests to.
func LiveHolders(t *ring.Table, key ring.Key, n int) []string {
	if n > 1 {
		return Holders(t, key, n, Alive)
	}
	if m := t.Acting(key); m != nil {
		return []string{m.ID}
	}
	return nil
}

// MayHold yields sample keys with which a caller can test whether a ring change affects the member id, by comparing
// each sample's holders in the two tables. The samples represent every key for which the member is among the n
// [LiveHolders] in t: each such key has the same holders as some sample, both in t and in any other table.
func MayHold(t *ring.Table, id string, n int) iter.Seq[ring.Key] {
	return func(yield func(ring.Key) bool) {
		var buf [2 * MaxReplicas]*ring.Member
		isMember := func(m *ring.Member) bool { return m != nil && m.ID == id }
		for part := range ring.Key(ring.Partitions) {
			first := part * partitionKeys
			if n == 1 {
				if isMember(t.Acting(first)) && !yield(first) {
					return
				}
			} else if slices.ContainsFunc(t.Candidates(first, t.Owners(first, buf[:0])), isMember) {
				if !yieldProbing(first, yield) {
					return
				}
			}
		}
	}
}

// yieldProbing yields samples of the keys that have a replica probe in the partition that starts at first. The holders
// of adjacent keys differ only where a probe crosses a partition boundary, so it yields one key per crossing.
func yieldProbing(first ring.Key, yield func(ring.Key) bool) bool {
	for probe := range ring.Key(replicaProbes) {
		start := first - probe*probeStride
		for other := range ring.Key(replicaProbes) {
			toBoundary := -(start + other*probeStride) % partitionKeys
			if !yield(start + toBoundary) {
				return false
			}
		}
	}
	return true
}

// Holders returns the IDs of up to n eligible members that should store key. It takes the owner and its successors in
// order, preferring racks that it has not used. A member without a rack label counts as a separate rack. If t has
// several zones, however, all unlabeled members of a zone count as one rack. Making one holder ineligible does not
// displace the others.
func Holders(t *ring.Table, key ring.Key, n int, eligible func(*ring.Member) bool) []string {
	var buf [MaxReplicas]*ring.Member
	var chosen, spare []*ring.Member
	consider := func(members []*ring.Member) {
		for _, m := range members {
			sameRack := func(o *ring.Member) bool { return o.Zone == m.Zone && o.Rack == m.Rack }
			switch {
			case !eligible(m) || slices.Contains(chosen, m) || slices.Contains(spare, m):
			case (m.Rack != "" || len(t.Zones()) > 1) && slices.ContainsFunc(chosen, sameRack):
				spare = append(spare, m)
			default:
				chosen = append(chosen, m)
			}
		}
	}
	for probe := 0; probe < replicaProbes && len(chosen) < n; probe++ {
		consider(t.Owners(key+ring.Key(probe)*probeStride, buf[:0]))
	}
	if len(chosen)+len(spare) < n { // most members may be absent
		consider(t.Candidates(key, buf[:0]))
	}
	chosen = append(chosen, spare...)
	ids := make([]string, min(n, len(chosen)))
	for i := range ids {
		ids[i] = chosen[i].ID
	}
	return ids
}
