//go:build combinations

package combinations

import (
	"fmt"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// The sizes of a node whose cache starts full.
const (
	smallCacheBytes   = 40 << 20
	smallReserveBytes = 4 << 20
)

// fillCaches fills the caches from the origin directory s.old.
func (s *site) fillCaches() {
	must(s.t, s.Fill(s.old, smallCacheBytes, s.has("mounted")))
	s.filledBytes = make(map[*cage.Process]int64)
	for _, n := range s.Nodes {
		status, err := n.Status()
		must(s.t, err)
		s.filledBytes[n.Proc] = status.Bytes.FetchedFromOrigin
	}
}

// downloadedBytes returns what the task has read from the origin. A directory counts nothing, so the nodes' counters
// stand in for it.
func (s *site) downloadedBytes(cost origin.Requests) int64 {
	if s.has("s3") {
		return cost.Where(func(r origin.Request) bool { return !r.Test }).Bytes()
	}
	return s.fetchedBytes()
}

// fetchedBytes returns what the nodes have read from any origin since their caches were filled. It misses the reads of
// a daemon that has exited.
func (s *site) fetchedBytes() (total int64) {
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

// checkOldData fails if a join has cost the caches their mounted data. A build that evicts chunks before they have
// moved would otherwise seem cheaper, because it has more room for the task's data.
func (s *site) checkOldData() error {
	if !s.has("mounted join") || s.has("warmuri") { // that task evicts by force
		return nil
	}
	dir, err := s.Nodes[1].Mount("file://" + s.old) // the first node's mount has the data in its page cache
	if err != nil {
		return err
	}
	before := s.fetchedBytes()
	if err := sh(`cat "$1"/* >/dev/null`, dir); err != nil {
		return err
	}
	hitBytes := 2*cluster.FillBytes(smallCacheBytes) - (s.fetchedBytes() - before)
	share := float64(hitBytes) / (2 * (smallCacheBytes - smallReserveBytes))
	s.t.Logf("%.2f of the old data is still cached", share)
	minShare := 0.9
	if tasks[s.combination[task]].reads == saved {
		// Saves replace up to 4 MB, and eviction then frees another eighth of each cache, because the caches are tiny.
		minShare = 0.8
	}
	if share < minShare {
		return fmt.Errorf("only %.2f of the mounted data is still cached after the join", share)
	}
	return nil
}
