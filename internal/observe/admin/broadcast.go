package admin

import (
	"cmp"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/internal/observe/report"
)

const (
	// maxTransfers limits the size of one node's report.
	maxTransfers = 64
	// activeWindow is how long a transfer counts as active after its last block.
	activeWindow = 30 * time.Second
)

// A Transfer describes one node's recent traffic for one object. Sizes are in bytes.
type Transfer struct {
	ID         string        `json:"id"`
	URI        string        `json:"uri"`
	Size       int64         `json:"size"`
	Cached     int64         `json:"cached"`
	Received   int64         `json:"received"`
	FromOrigin int64         `json:"fromOrigin"`
	Sent       int64         `json:"sent"`
	Duration   time.Duration `json:"duration"` // from the first block to the last
	Idle       time.Duration `json:"idle"`     // since the last block
	Rate       float64       `json:"rate"`     // bytes per second over the last few seconds
}

// Transfers returns c's most recent transfers, newest first.
func Transfers(c *cache.Cache) []Transfer {
	var list []Transfer
	now := time.Now()
	for id, t := range c.Traffic() {
		list = append(list, Transfer{
			ID: id.String(), URI: t.Object.URI(), Size: t.Object.Size,
			Cached: t.Cached, Received: t.Received, FromOrigin: t.FromOrigin, Sent: t.Sent,
			Duration: t.Last.Sub(t.Started), Idle: now.Sub(t.Last), Rate: t.Rate,
		})
	}
	slices.SortFunc(list,
		func(a, b Transfer) int { return cmp.Or(cmp.Compare(a.Idle, b.Idle), cmp.Compare(a.ID, b.ID)) })
	return list[:min(len(list), maxTransfers)]
}

// Broadcasts merges the transfers of several nodes, one slice per node, and returns the active
// broadcasts sorted by URI. A broadcast involves at least two nodes and some peer traffic.
func Broadcasts(nodes [][]Transfer) []report.Broadcast {
	byObject := make(map[string][]Transfer)
	for _, t := range slices.Concat(nodes...) {
		if t.Received > 0 || t.Sent > 0 {
			byObject[t.ID] = append(byObject[t.ID], t)
		}
	}
	var list []report.Broadcast
	for _, transfers := range byObject {
		if b, ok := summarize(transfers); ok {
			list = append(list, b)
		}
	}
	slices.SortFunc(list, func(a, b report.Broadcast) int { return cmp.Compare(a.Object, b.Object) })
	return list
}

// summarize merges the transfers of one object. It reports the current rate while any node is
// receiving, and the average rate afterwards.
func summarize(transfers []Transfer) (b report.Broadcast, active bool) {
	var fromOrigin, sent, maxSent int64
	var averageRate float64
	for _, t := range transfers {
		fromOrigin += t.FromOrigin
		sent += t.Sent
		maxSent = max(maxSent, t.Sent)
		if t.Cached >= t.Size {
			b.NodesDone++
		}
		if t.Idle >= activeWindow {
			continue
		}
		active = true
		if t.Cached < t.Size {
			b.NodesReceiving++
		}
		b.BytesPerSecond += t.Rate
		if t.Duration > 0 {
			averageRate += float64(t.Received) / t.Duration.Seconds()
		}
	}
	if len(transfers) < 2 || sent == 0 {
		return b, false
	}
	if b.NodesReceiving == 0 {
		b.BytesPerSecond = averageRate
	}
	b.Object = transfers[0].URI
	b.OriginCopies = float64(fromOrigin) / float64(max(1, transfers[0].Size))
	b.MaxOverMeanSent = float64(maxSent) * float64(len(transfers)) / float64(sent)
	return b, active
}
