package peer

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// announcementDelay is the time that news of a mount can take besides gossip. The sender looks at its mounts once per
// batch, and the receiver applies changes once per batch.
const announcementDelay = 2 * member.DefaultBatch

// DatasetHash returns the hash under which a member advertises that it uses the keys under prefix; see
// [member.Datasets]. A prefix that does not end in a slash stands for its directory. The derivation is
// part of the peer protocol. A collision only adds relays.
func DatasetHash(b objstore.Bucket, prefix string) uint32 {
	return uint32(ring.KeyOfName(b.Origin, b.Name, prefix[:strings.LastIndexByte(prefix, '/')+1]))
}

// audiences records which members use which datasets. It is immutable.
type audiences struct {
	byDataset map[uint32]*audience
	unlisted  map[string]bool // members that may use any dataset
}

// An audience is the set of members that advertise one dataset.
type audience struct {
	since     map[string]time.Time // when this node learned of each
	settledAt time.Time
}

// next returns the audiences of members, which this node learned of at time now.
func (old audiences) next(members []Member, now time.Time) audiences {
	a := audiences{byDataset: make(map[uint32]*audience), unlisted: make(map[string]bool)}
	for _, m := range members {
		hashes, listed := m.Datasets.Hashes()
		if !listed {
			a.unlisted[m.ID] = true
		}
		for _, hash := range hashes {
			if a.byDataset[hash] == nil {
				a.byDataset[hash] = &audience{since: make(map[string]time.Time)}
			}
			since := now
			if known := old.byDataset[hash]; known.contains(m.ID) {
				since = known.since[m.ID]
			}
			a.byDataset[hash].since[m.ID] = since
		}
	}
	for _, users := range a.byDataset {
		arrivals := slices.Collect(maps.Values(users.since))
		users.settledAt = member.SettledAt(arrivals, len(arrivals)).Add(announcementDelay)
	}
	return a
}

// contains reports whether id is in the audience, which may be nil.
func (a *audience) contains(id string) bool {
	if a == nil {
		return false
	}
	_, ok := a.since[id]
	return ok
}

// readers returns a test for the members that use a key, and an upper bound of their number.
//
// It returns nil if the result is not to be trusted. While gossip still brings news, nodes would choose
// different relays. If self does not advertise the key, other readers probably do not either.
func (a audiences) readers(
	self string, b objstore.Bucket, key string, now time.Time,
) (reads func(id string) bool, count int) {
	var matching []*audience
	for end := range len(key) + 1 {
		if end > 0 && key[end-1] != '/' {
			continue
		}
		users := a.byDataset[DatasetHash(b, key[:end])]
		if users == nil {
			continue
		}
		if now.Before(users.settledAt) {
			return nil, 0
		}
		matching = append(matching, users)
		count += len(users.since)
	}
	advertises := func(id string) bool {
		return slices.ContainsFunc(matching, func(users *audience) bool { return users.contains(id) })
	}
	if !advertises(self) {
		return nil, 0
	}
	return func(id string) bool { return advertises(id) || a.unlisted[id] }, count + len(a.unlisted)
}
