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

// announcementDelay is how long a new mount can take to become known, in addition to the gossip itself. The sender and
// the receiver each process changes once per batch.
const announcementDelay = 2 * member.DefaultBatch

// DatasetHash returns the hash that a member advertises for the dataset under prefix; see [member.Datasets]. Any text
// after the last slash of prefix is ignored. The hash is part of the peer protocol. A collision is harmless, because it
// only adds relays.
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
	since     map[string]time.Time // by member ID, when this node learned that it uses the dataset
	settledAt time.Time
}

// next returns the audiences for a new member list, which this node received at time now. It records since when each
// member has been known to use each dataset: members that are already in old keep their time, and the others get now.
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

// readers returns a function that reports whether a member uses a dataset that contains key, and an upper bound on the
// number of such members.
//
// It returns nil if the set of readers is still changing, because nodes would then choose different relays. It also
// returns nil if self advertises no dataset that contains key, because other readers probably do not either.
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
