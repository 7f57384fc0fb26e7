package dataset

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A user's pin covers a prefix, and the nodes have no credentials with which to list it again. Its owner can therefore
// pin a small directory and then fill it. Each node decides from its own figures how much of that it keeps pinned. It
// tells the files that the pin was admitted with from later additions by their modification times. Additions give way
// first, so that growth costs nobody the data that was admitted.

// maxPinSkew bounds a node's part of a user's pins, as a multiple of its even share. Files are placed whole, so the
// shares are uneven.
const maxPinSkew = 2

// A pinExtent says which of an owner's files a node keeps pinned.
type pinExtent uint8

const (
	allFiles pinExtent = iota
	admittedFiles
	noFiles
)

// pinnedData holds the bytes that a node has under the pins of one owner.
type pinnedData struct{ admitted, added int64 }

func (d pinnedData) within(extent pinExtent) int64 {
	switch extent {
	case allFiles:
		return d.admitted + d.added
	case admittedFiles:
		return d.admitted
	}
	return 0
}

// ModTime returns the modification time in the version of obj, in Unix seconds. It returns 0 if there is none.
func ModTime(obj chunk.Object) int64 {
	modified := chunk.ParseVersion(obj.ETag).ModTime
	if isFile := obj.Bucket == ""; isFile {
		return modified / int64(time.Second)
	}
	return modified
}

// isAddition reports whether obj is known to be newer than the listing with which a user's pin was admitted.
func (r Rule) isAddition(obj chunk.Object) bool { return r.Newest != 0 && ModTime(obj) > r.Newest }

// pinnersOf returns the owners who have pinned obj, and for each whether a pin was admitted with it.
func (v *view) pinnersOf(obj chunk.Object) (isAdmitted map[string]bool) {
	for _, res := range v.reservations {
		if res.IsUserPin() && res.retains(obj, v.zone) {
			if isAdmitted == nil {
				isAdmitted = make(map[string]bool)
			}
			isAdmitted[res.Tenant] = isAdmitted[res.Tenant] || !res.isAddition(obj)
		}
	}
	return isAdmitted
}

// countPinned adds the bytes of obj to the data of each owner who has pinned it.
func (v *view) countPinned(byOwner map[string]pinnedData, obj chunk.Object, bytes func() int64) {
	for owner, admitted := range v.pinnersOf(obj) {
		data := byOwner[owner]
		if admitted {
			data.admitted += bytes()
		} else {
			data.added += bytes()
		}
		byOwner[owner] = data
	}
}

// A pinBudget holds what one node may keep for users' pins.
type pinBudget struct {
	share      float64               // of its zone's data
	fileBytes  int64                 // the largest file that one node stores whole
	totalBytes int64                 // for all owners but the administrator; 0 if unknown
	accounts   map[string]PinAccount // by owner, as of the admission of the pins
}

// pinBudget returns this node's budget under the given rules.
func (p *Policy) pinBudget(rules *view) pinBudget {
	b := pinBudget{
		share: p.Layout.Table().OwnedShare(p.Self), fileBytes: p.Layout.StripeThreshold,
		accounts: make(map[string]PinAccount),
	}
	byOwner := make(map[string][]Rule)
	for _, res := range rules.reservations {
		if res.IsUserPin() && res.Zones.Contains(rules.zone) {
			byOwner[res.Tenant] = append(byOwner[res.Tenant], res)
		}
	}
	for owner, pins := range byOwner {
		account := PinAccount{UsedBytes: accountBytes(pins)}
		for _, pin := range pins {
			account.LimitBytes = max(account.LimitBytes, pin.LimitBytes)
		}
		b.accounts[owner] = account
	}
	if len(b.accounts) == 0 {
		return b
	}
	for _, m := range p.Registry.cfg.Members() {
		if m.ID == p.Self {
			b.totalBytes = m.CapacityBytes * p.Registry.cfg.PinShares.total() / 100
		}
	}
	return b
}

// largestPart returns the most that the node can be expected to hold of a dataset of the given size.
func (b pinBudget) largestPart(bytes int64) int64 {
	return int64(min(float64(bytes), maxPinSkew*b.share*float64(bytes)+float64(b.fileBytes)))
}

// extents decides which files of each owner stay pinned. It first applies the owners' limits, and then the total.
func (b pinBudget) extents(byOwner map[string]pinnedData) map[string]pinExtent {
	extents := make(map[string]pinExtent)
	var total int64
	for owner, data := range byOwner {
		limit := b.accounts[owner].LimitBytes
		switch {
		case data.admitted > b.largestPart(limit):
			extents[owner] = noFiles
		case data.added > 0 && float64(data.within(allFiles)) > min(1, maxPinSkew*b.share)*float64(limit):
			extents[owner] = admittedFiles
		}
		if owner != RootTenant {
			total += data.within(extents[owner])
		}
	}
	growth := func(owner string) int64 { return byOwner[owner].within(allFiles) - b.accounts[owner].UsedBytes }
	owners := slices.SortedFunc(maps.Keys(byOwner), func(x, y string) int {
		return cmp.Or(cmp.Compare(growth(y), growth(x)), cmp.Compare(x, y))
	})
	reduce := func(owner string, to pinExtent) {
		released := byOwner[owner].within(extents[owner]) - byOwner[owner].within(to)
		if b.totalBytes > 0 && total > b.totalBytes && owner != RootTenant && released > 0 {
			total -= released
			extents[owner] = to
		}
	}
	for _, owner := range owners {
		reduce(owner, admittedFiles)
	}
	for _, owner := range owners {
		// Versions without times hide additions. The factor leaves room for files that have been deleted.
		if byOwner[owner].admitted > b.largestPart(maxPinSkew*b.accounts[owner].UsedBytes) {
			reduce(owner, noFiles)
		}
	}
	return extents
}
