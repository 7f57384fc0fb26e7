package admin

import (
	"cmp"
	"slices"
	"time"

	"github.com/shardwell/shardwell/internal/report"
)

const (
	// maxTransfers limits the size of one node's report.
	maxTransfers = 64
	// activeWindow is how long a transfer counts as active after its last block.
	activeWindow = 30 * time.Second
)

// transfers returns the node's most recent transfers, newest first. It omits objects of a single chunk, which are
// too brief to watch, and numerous enough to displace the others.
func (s *Sources) transfers() (list []*report.Transfer) {
	now := time.Now()
	for id, t := range s.Cache.Traffic() {
		if t.Object.Size <= s.Geometry.ChunkBytes {
			continue
		}
		list = append(list, &report.Transfer{
			Id: id.String(), Uri: t.Object.URI(), Size: t.Object.Size,
			Cached: t.Cached, Received: t.Received, FromOrigin: t.FromOrigin, Sent: t.Sent,
			Seconds: t.Last.Sub(t.Started).Seconds(), IdleSeconds: now.Sub(t.Last).Seconds(), Rate: t.Rate,
		})
	}
	slices.SortFunc(list, func(a, b *report.Transfer) int {
		return cmp.Or(cmp.Compare(a.IdleSeconds, b.IdleSeconds), cmp.Compare(a.Id, b.Id))
	})
	return first(list, maxTransfers)
}

// Broadcasts merges the transfers of several nodes and returns the active broadcasts, sorted by URI. A broadcast is an
// object that at least two nodes receive from peers. A shard that only one node reads from its owners is therefore not
// a broadcast.
func Broadcasts(all []*report.Transfer) []*report.Broadcast {
	byObject := make(map[string][]*report.Transfer)
	for _, t := range all {
		if t.Received > 0 || t.Sent > 0 {
			byObject[t.Id] = append(byObject[t.Id], t)
		}
	}
	var list []*report.Broadcast
	for _, transfers := range byObject {
		if b, ok := summarize(transfers); ok {
			list = append(list, b)
		}
	}
	slices.SortFunc(list, func(a, b *report.Broadcast) int { return cmp.Compare(a.Object, b.Object) })
	return list
}

// summarize merges the transfers of one object. It reports the current rate while any node is
// receiving, and the average rate afterwards.
func summarize(transfers []*report.Transfer) (b *report.Broadcast, active bool) {
	b = new(report.Broadcast)
	var fromOrigin, sent, maxSent, receivers int64
	var averageRate float64
	for _, t := range transfers {
		fromOrigin += t.FromOrigin
		sent += t.Sent
		maxSent = max(maxSent, t.Sent)
		if t.Received > t.FromOrigin {
			receivers++
		}
		// Received bytes count, because a streaming node keeps no copy. An owner or a partial reader is never done.
		switch {
		case max(t.Cached, t.Received) >= t.Size:
			b.NodesDone++
		case t.Rate > 0:
			b.NodesReceiving++
		}
		if t.IdleSeconds >= activeWindow.Seconds() {
			continue
		}
		active = true
		b.BytesPerSecond += t.Rate
		if t.Seconds > 0 {
			averageRate += float64(t.Received) / t.Seconds
		}
	}
	if receivers < 2 || sent == 0 {
		return b, false
	}
	if b.NodesReceiving == 0 {
		b.BytesPerSecond = averageRate
	}
	b.Object = transfers[0].Uri
	b.OriginCopies = float64(fromOrigin) / float64(max(1, transfers[0].Size))
	b.MaxOverMeanSent = float64(maxSent) * float64(len(transfers)) / float64(sent)
	return b, active
}
