package origin

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Requests is a list of recorded requests.
type Requests []Request

// Of returns the requests of one operation.
func (rs Requests) Of(op Op) Requests {
	return rs.Where(func(r Request) bool { return r.Op == op })
}

// Where returns the requests for which keep is true.
func (rs Requests) Where(keep func(Request) bool) Requests {
	var out Requests
	for _, r := range rs {
		if keep(r) {
			out = append(out, r)
		}
	}
	return out
}

// Bytes returns the body bytes of all GETs.
func (rs Requests) Bytes() int64 {
	var sum int64
	for _, r := range rs {
		if r.Op == OpGet && r.Status < 300 {
			sum += r.Bytes
		}
	}
	return sum
}

// PerKey returns the body bytes of GETs by key.
func (rs Requests) PerKey() map[string]int64 {
	sums := make(map[string]int64)
	for _, r := range rs {
		if r.Op == OpGet && r.Status < 300 {
			sums[r.Key] += r.Bytes
		}
	}
	return sums
}

// String summarizes the requests by operation and status. It lists hedges and test downloads separately.
func (rs Requests) String() string {
	counts := make(map[string]int)
	for _, r := range rs {
		kind := fmt.Sprintf("%s %d", r.Op, r.Status)
		if r.Test {
			kind += " (test)"
		}
		if r.Hedge {
			kind += " (hedge)"
		}
		counts[kind]++
	}
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(&b, "%s: %d, ", k, counts[k])
	}
	fmt.Fprintf(&b, "%d body bytes", rs.Bytes())
	return b.String()
}

// Again returns the number of body bytes that repeat earlier ones.
func (rs Requests) Again() (sum int64) {
	for _, ranges := range rs.byKey() {
		end := int64(0)
		for _, r := range ranges {
			sum += max(0, min(end, r.Offset+r.Bytes)-r.Offset)
			end = max(end, r.Offset+r.Bytes)
		}
	}
	return sum
}

// WithoutHedges merges each hedged GET, which a healthy node sends when a busy machine stalls a download, into the GET
// that it repeats. That is the nearest in time from the same client for a range with the same end. Bytes that both
// responses contain count once. All other duplicates remain.
func (rs Requests) WithoutHedges() Requests {
	isHedge := func(r Request) bool { return r.Hedge && r.Op == OpGet && r.Status < 300 }
	merged, hedges := rs.Where(func(r Request) bool { return !isHedge(r) }), rs.Where(isHedge)
	slices.SortFunc(hedges, func(a, b Request) int { return cmp.Compare(a.Offset, b.Offset) })
	for _, h := range hedges {
		var original *Request
		for i, r := range merged {
			if h.continues(r) && (original == nil || h.At.Sub(r.At).Abs() < h.At.Sub(original.At).Abs()) {
				original = &merged[i]
			}
		}
		if original == nil {
			merged = append(merged, h)
		} else {
			original.Bytes = max(original.Bytes, h.Offset+h.Bytes-original.Offset)
		}
	}
	return merged
}

// continues reports whether r requests the rest of first, from a point that first has reached.
func (r Request) continues(first Request) bool {
	return first.Op == OpGet && first.Status < 300 && r.Client == first.Client &&
		r.Bucket == first.Bucket && r.Key == first.Key && r.Offset+r.Length == first.Offset+first.Length &&
		first.Offset <= r.Offset && r.Offset <= first.Offset+first.Bytes
}

// byKey groups successful GETs by key, sorted by offset.
func (rs Requests) byKey() map[string]Requests {
	byKey := make(map[string]Requests)
	for _, r := range rs.Of(OpGet) {
		if r.Status < 300 && r.Bytes > 0 {
			byKey[r.Key] = append(byKey[r.Key], r)
		}
	}
	for _, ranges := range byKey {
		slices.SortFunc(ranges, func(a, b Request) int { return int(a.Offset - b.Offset) })
	}
	return byKey
}

// Twice describes each GET that overlaps an earlier one, unless a hedge explains the overlap.
func (rs Requests) Twice() []string {
	byKey := rs.WithoutHedges().byKey()
	var found []string
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		ranges := byKey[key]
		end := int64(-1)
		for _, r := range ranges {
			if r.Offset < end {
				found = append(found, fmt.Sprintf("%s [%d,+%d) by %s", key, r.Offset, r.Bytes, r.Client))
			}
			end = max(end, r.Offset+r.Bytes)
		}
	}
	return found
}
