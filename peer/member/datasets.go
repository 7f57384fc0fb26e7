package member

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
)

// MaxDatasets is the number of dataset hashes that fit in a [Record] whose ID, zone and rack have the maximum length.
const MaxDatasets = 32

// Datasets is the set of datasets that a member uses, as 32-bit hashes of their names. It is comparable. The zero value
// means that the member may use any dataset.
type Datasets struct {
	listed bool
	hashes string // sorted, four bytes each
}

// NewDatasets returns the set of the given hashes, or the zero value if there are more than [MaxDatasets]
// distinct ones.
func NewDatasets(hashes []uint32) Datasets {
	hashes = slices.Compact(slices.Sorted(slices.Values(hashes)))
	if len(hashes) > MaxDatasets {
		return Datasets{}
	}
	var packed []byte
	for _, h := range hashes {
		packed = binary.BigEndian.AppendUint32(packed, h)
	}
	return Datasets{listed: true, hashes: string(packed)}
}

// Hashes returns the hashes in ascending order. listed is false if the member may use any dataset.
func (d Datasets) Hashes() (hashes []uint32, listed bool) {
	for packed := range slices.Chunk([]byte(d.hashes), 4) {
		hashes = append(hashes, binary.BigEndian.Uint32(packed))
	}
	return hashes, d.listed
}

// SetDatasets advertises the datasets that the local member uses, if they have changed. It waits until the update has
// been broadcast. If the wait times out, it returns an error, but the change still takes effect.
func (g *Group) SetDatasets(ctx context.Context, d Datasets) error {
	g.mu.Lock()
	changed := g.own.Datasets != d
	g.own.Datasets = d
	g.mu.Unlock()
	if !changed {
		return nil
	}
	if err := g.announce(ctx); err != nil {
		return fmt.Errorf("announce datasets: %w", err)
	}
	return nil
}
