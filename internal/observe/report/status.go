// Package report defines what a node reports about itself: its status and the findings of a diagnosis.
// The components fill in these types, and the control API and the console carry them.
package report

import (
	"cmp"
	"slices"
	"time"

	"github.com/shardwell/shardwell/internal/config"
)

// Status is the output of "shardwell status --json". Field names are stable, and lists are never
// null.
type Status struct {
	Node       string      `json:"node"` // node name
	ID         string      `json:"id"`   // ring ID
	Version    string      `json:"version"`
	Members    []Member    `json:"members"`
	Seeds      Seeds       `json:"seeds"`
	Refused    []Refusal   `json:"refused"` // newest first
	Mounts     []Mount     `json:"mounts"`
	Keeper     string      `json:"keeper"`   // connected, absent, or empty if not configured
	Resuming   int         `json:"resuming"` // inherited mounts that are not served yet
	Datasets   []Dataset   `json:"datasets"` // mounted on this node
	Pins       []Pin       `json:"pins"`
	Broadcasts []Broadcast `json:"broadcasts"`
	Backlogs   []Backlog   `json:"backlogs"`
	Bytes      Bytes       `json:"bytes"` // totals since start-up
	Disks      []Disk      `json:"disks"`
	// SkippedKeys holds up to 100 of the SkippedTotal keys that are not valid paths.
	SkippedKeys  []SkippedKey `json:"skippedKeys"`
	SkippedTotal int64        `json:"skippedTotal"`
	// Unresponsive names the members whose data is missing from Datasets and Broadcasts.
	Unresponsive []string `json:"unresponsive"`
	// Outages lists the buckets that give this node no answers.
	Outages []Outage `json:"outages"`
	// StaleAnswers counts the lookups and listings served from expired metadata since start-up.
	StaleAnswers int64 `json:"staleAnswers"`
}

// An Outage is a bucket that gives a node no answers.
type Outage struct {
	Origin       string    `json:"origin"`
	Bucket       string    `json:"bucket"`
	State        string    `json:"state"` // "down", or "cut off" if other nodes get answers
	Since        time.Time `json:"since"`
	Cause        string    `json:"cause"`
	StaleAnswers int64     `json:"staleAnswers"` // during this outage
}

// A Member is one node of the cluster.
type Member struct {
	ID         string  `json:"id"`
	Name       string  `json:"name"`
	Address    string  `json:"address"` // peer address
	Zone       string  `json:"zone"`
	Rack       string  `json:"rack"`
	State      string  `json:"state"`      // alive, suspect, restarting, draining or dead
	OwnedShare float64 `json:"ownedShare"` // fraction of the ring, 0 to 1
}

// Seeds summarizes the addresses in --join.
type Seeds struct {
	Configured int `json:"configured"` // excludes this node; an unresolvable name counts as one
	Reachable  int `json:"reachable"`  // seeds that are members or responded recently
}

// Alone reports whether seeds are configured but none is reachable. A seed with a different secret
// counts as unreachable.
func (s Seeds) Alone() bool { return s.Configured > 0 && s.Reachable == 0 }

// A Refusal records a node that was not allowed to join.
type Refusal struct {
	Name    string    `json:"name"`
	Address string    `json:"address"`
	Reason  string    `json:"reason"`
	At      time.Time `json:"at"`
}

// A Mount is a dataset mounted on this node.
type Mount struct {
	URI string `json:"uri"`
	Dir string `json:"dir"`
	// Identity is an opaque identifier of the mount's credentials. It is empty for the node's own.
	Identity string `json:"identity,omitempty"`
	config.Tuning
}

// A Dataset describes the listed part of a mounted URI.
type Dataset struct {
	URI         string     `json:"uri"`
	Objects     int64      `json:"objects"`
	Bytes       int64      `json:"bytes"`
	CachedBytes int64      `json:"cachedBytes"` // cluster-wide
	LocalBytes  int64      `json:"localBytes"`  // on this node
	PinnedUntil *time.Time `json:"pinnedUntil"` // null if not pinned
}

// A Backlog describes the acknowledged changes to a volume that have not reached the origin.
type Backlog struct {
	URI        string  `json:"uri"`        // empty until the node has credentials for the volume
	Dir        string  `json:"dir"`        // where this node stores the volume's data
	Changes    int     `json:"changes"`    // on all nodes
	Bytes      int64   `json:"bytes"`      // on all nodes
	LocalBytes int64   `json:"localBytes"` // held by this node
	AgeSeconds float64 `json:"ageSeconds"` // of the oldest change
	Error      string  `json:"error"`      // why the upload is stuck, or empty
}

// A Pin protects the objects under a URI from eviction.
type Pin struct {
	URI   string    `json:"uri"`
	Until time.Time `json:"until"`
	Bytes int64     `json:"bytes"` // reserved capacity

	Snapshot string `json:"snapshot,omitempty"` // location and ID
}

// A Broadcast is an object that several nodes are receiving concurrently.
type Broadcast struct {
	Object          string  `json:"object"`
	NodesDone       int     `json:"nodesDone"`
	NodesReceiving  int     `json:"nodesReceiving"`
	BytesPerSecond  float64 `json:"bytesPerSecond"`
	OriginCopies    float64 `json:"originCopies"`
	MaxOverMeanSent float64 `json:"maxOverMeanSent"`
}

// Bytes counts the bytes that local readers received, by source, and the node's network traffic.
//
// The first read of a block is attributed to the origin or peer that supplied it, even if
// prefetching had already stored it. Later reads, and reads of data cached before the object was
// opened, count as disk or memory. The node cannot observe passthrough reads, so it counts only the
// opens.
type Bytes struct {
	Origin           int64 `json:"origin"`
	Peer             int64 `json:"peer"`
	Disk             int64 `json:"disk"`
	Memory           int64 `json:"memory"`
	PassthroughOpens int64 `json:"passthroughOpens"`
	SentToPeers      int64 `json:"sentToPeers"`

	FetchedFromOrigin int64 `json:"fetchedFromOrigin"`
	FetchedFromPeers  int64 `json:"fetchedFromPeers"`
}

// A Disk describes one cache directory.
type Disk struct {
	Path        string `json:"path"`
	State       string `json:"state"` // see disk.State
	UsedBytes   int64  `json:"usedBytes"`
	BudgetBytes int64  `json:"budgetBytes"`
}

// A SkippedKey is an object key that a mount cannot represent as a path.
type SkippedKey struct {
	Key    string `json:"key"` // invalid UTF-8 is replaced
	Reason string `json:"reason"`
}

// Normalized returns s with members sorted by name and nil slices replaced by empty ones.
func (s Status) Normalized() Status {
	s.Members = slices.SortedFunc(slices.Values(s.Members), func(a, b Member) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID))
	})
	s.Members = orEmpty(s.Members)
	s.Refused = orEmpty(s.Refused)
	s.Mounts = orEmpty(s.Mounts)
	s.Datasets = orEmpty(s.Datasets)
	s.Unresponsive = orEmpty(s.Unresponsive)
	s.Outages = orEmpty(s.Outages)
	s.Backlogs = orEmpty(s.Backlogs)
	s.Pins = orEmpty(s.Pins)
	s.Broadcasts = orEmpty(s.Broadcasts)
	s.Disks = orEmpty(s.Disks)
	s.SkippedKeys = orEmpty(s.SkippedKeys)
	return s
}

func orEmpty[T any](list []T) []T {
	if list == nil {
		return []T{}
	}
	return list
}
