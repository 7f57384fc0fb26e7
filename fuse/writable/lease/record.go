package lease

import (
	"cmp"
	"encoding/json"
	"maps"
	"math"
	"slices"
	"time"
)

// A Range is a lock on the bytes from Start to End, inclusive.
type Range struct {
	Start     uint64 `json:"start"`
	End       uint64 `json:"end"`
	Exclusive bool   `json:"exclusive,omitempty"`
}

// Whole excludes all other ranges.
var Whole = Range{End: math.MaxInt64, Exclusive: true}

// Overlaps reports whether r and other have a byte in common.
func (r Range) Overlaps(other Range) bool { return r.Start <= other.End && other.Start <= r.End }

// Conflicts reports whether two holders cannot have r and other at once.
func (r Range) Conflicts(other Range) bool {
	return r.Overlaps(other) && (r.Exclusive || other.Exclusive)
}

// Sorted returns ranges in a fixed order, and merges those of one kind that overlap or adjoin. It modifies ranges.
func Sorted(ranges []Range) (merged []Range) {
	slices.SortFunc(ranges, func(a, b Range) int { return cmp.Compare(a.Start, b.Start) })
	for _, isExclusive := range []bool{true, false} {
		first := len(merged)
		for _, r := range ranges {
			last := len(merged) - 1
			switch {
			case r.Exclusive != isExclusive:
			case last >= first && r.Start <= merged[last].End+1:
				merged[last].End = max(merged[last].End, r.End)
			default:
				merged = append(merged, r)
			}
		}
	}
	return merged
}

// A hold is one mount's part of a record.
type hold struct {
	Ranges []Range `json:"ranges"`
	// Expires is in Unix nanoseconds on the origin's clock. It also makes each version of a record unique.
	Expires int64 `json:"expires"`
	// Closing means that the holder excludes the others only to delete the record.
	Closing bool `json:"closing,omitempty"`
	// Spare means that Ranges may be more than the holder needs, and Wanted that another mount waits for the rest.
	Spare  bool `json:"spare,omitempty"`
	Wanted bool `json:"wanted,omitempty"`
}

// A record is the content of a lease. It maps the IDs of mounts to their holds.
type record map[string]hold

// decode takes a damaged record, such as one that a power cut has emptied, for one without holders.
func decode(data []byte) (r record) {
	if json.Unmarshal(data, &r) != nil {
		return nil
	}
	return r
}

func (r record) encode() []byte {
	data, _ := json.Marshal(r) // cannot fail
	return data
}

// blocks returns the first range of h that conflicts with one of ranges.
func (h hold) blocks(ranges []Range) (Range, bool) {
	for _, held := range h.Ranges {
		if slices.ContainsFunc(ranges, held.Conflicts) {
			return held, true
		}
	}
	return Range{}, false
}

// others returns the holds that remain if holder takes ranges at the given time, without its own. An expired hold stays
// unless it is in the way, so a mount that could not renew its hold in time loses it only to a rival.
func (r record) others(holder string, ranges []Range, now time.Time) (record, *Conflict) {
	others := make(record, len(r))
	maps.Copy(others, r)
	delete(others, holder)
	for id, h := range others {
		expired := now.Sub(time.Unix(0, h.Expires))
		held, blocks := h.blocks(ranges)
		switch {
		case expired > abandonedAge, expired > 0 && blocks:
			delete(others, id)
		case blocks:
			return nil, &Conflict{Range: held, Holder: id, closing: h.Closing}
		}
	}
	return others, nil
}
