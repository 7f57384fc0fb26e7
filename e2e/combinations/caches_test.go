//go:build combinations

package combinations

import (
	"fmt"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/origin"
)

const smallCacheBytes = 40 << 20 // of a node whose cache starts full

// fillCaches fills the caches from the origin directory old.
func (s *site) fillCaches(old string) {
	must(s.t, s.Fill(old, smallCacheBytes, s.has("mounted")))
	s.filledBytes = make(map[*cage.Process]int64)
	for _, n := range s.Nodes {
		status, err := n.Status()
		must(s.t, err)
		s.filledBytes[n.Proc] = status.Bytes.FetchedFromOrigin
	}
}

// downloadedBytes returns what the task has read from the origin. A directory counts nothing, so the nodes' counters
// stand in for it. They miss the reads of a daemon that has exited.
func (s *site) downloadedBytes(cost origin.Requests) (total int64) {
	if s.has("s3") {
		return cost.Where(func(r origin.Request) bool { return !r.Test }).Bytes()
	}
	for _, n := range s.Nodes {
		if n.Running() {
			status, err := n.Status()
			must(s.t, err)
			total += status.Bytes.FetchedFromOrigin - s.filledBytes[n.Proc]
		}
	}
	return total
}

// checkDownloads bounds the origin's bytes, because a cache that keeps nothing still returns the right data.
func (s *site) checkDownloads(cost origin.Requests) error {
	reads := tasks[s.combination[task]].reads
	allowed := reads.cold
	if s.has("mounted") {
		allowed = reads.crowded
	}
	switch {
	case s.has("restart|pause|outage"), s.has("mounted drain"):
		allowed++ // all of the data may be in transit, or on the affected node
	case s.has("join|drain"):
		allowed += 0.5 // the nodes briefly disagree about the owners of a third of the data
	}
	copies := float64(s.downloadedBytes(cost)) / float64(reads.bytes)
	s.t.Logf("%.2f copies from the origin", copies)
	if copies > allowed+0.05 {
		return fmt.Errorf("the origin sent %.2f copies of the data, want at most %v", copies, allowed)
	}
	return nil
}
