package accounting

import (
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/activity"
)

// A Bottleneck is what limits the programs that use a mount.
type Bottleneck string

// The bottlenecks.
const (
	Origin Bottleneck = "origin"
	Peers  Bottleneck = "peers"
	Disk   Bottleneck = "disk"
	CPU    Bottleneck = "cpu"
	Loader Bottleneck = "loader" // the programs themselves
	Idle   Bottleneck = "idle"   // too little activity to tell
)

const (
	// minActive is the activity that a verdict needs: about ten samples.
	minActive = time.Second
	// minWaitShare is below one half so that a process that waits all the time is not hidden by one that
	// has nothing to do, such as its parent.
	minWaitShare = 1.0 / 3
	// smallFileBytes is the mean file size below which a request to S3 takes longer than its data.
	smallFileBytes = 1 << 20
	// manyFiles is the number of opens from which their mean size describes the job.
	manyFiles = 20
)

// resources lists the causes of each bottleneck. Ties go to the first.
var resources = []struct {
	name   Bottleneck
	causes []activity.Cause
}{
	{Origin, []activity.Cause{activity.Origin, activity.Metadata, activity.Upload}},
	{Peers, []activity.Cause{activity.Peers}},
	{Disk, []activity.Cause{activity.Disk}},
	{CPU, []activity.Cause{activity.CPU}},
}

var explanations = [activity.NumCauses]struct{ what, advice string }{
	activity.Origin:   {"data from the origin", "Load the dataset before the job with `shardwell warm`."},
	activity.Metadata: {"listings and lookups", "Open fewer names, or mount a snapshot, which needs no listing."},
	activity.Upload:   {"saves to be uploaded", "Check the origin. Peer durability waits less."},
	activity.Peers:    {"data from other nodes", "Check the network, and the disks and load of the other nodes."},
	activity.Disk:     {"this node's cache disks", "Check the disks for other load, or use more or faster ones."},
	activity.CPU:      {"a CPU", "Check the CPU limits and the load of the job and of the Shardwell daemon."},
}

// A Verdict names a bottleneck.
type Verdict struct {
	Bottleneck Bottleneck `json:"bottleneck"`
	Reason     string     `json:"reason"` // for people
	Advice     string     `json:"advice"` // for people; may be empty
}

// judge applies this rule to the counters of a period. If processes waited for at least a third of the
// active time, the bottleneck is the resource for which they waited longest. Otherwise it is the loader.
//
// The origin can also hold up a job that does not wait: if requests fail during an outage or a stuck upload,
// or if the mount is idle and its saves are older than the period.
func judge(c Counters, now Conditions) Verdict {
	const checkOrigin = "Check the origin and the network."
	outage := !now.OriginDownSince.IsZero()
	switch {
	case c.Errors > 0 && outage:
		return Verdict{Origin, "requests fail because the origin does not respond", checkOrigin}
	case c.Errors > 0 && now.Upload.Error != "":
		return Verdict{Origin, "saves fail because the upload is stuck", checkOrigin}
	case c.Active < minActive && now.Upload.AgeSeconds > window.Seconds():
		return Verdict{Origin, fmt.Sprintf("saves have awaited upload for %.0fs", now.Upload.AgeSeconds), checkOrigin}
	case c.Active < minActive:
		return Verdict{Idle, "the mount was hardly used", ""}
	}
	v := judgeWaits(c)
	if outage && v.Bottleneck == Origin {
		v.Advice = checkOrigin
	}
	return v
}

func judgeWaits(c Counters) Verdict {
	var total float64
	worst := resources[0]
	for _, r := range resources {
		total += c.share(r.causes...)
		if c.share(r.causes...) > c.share(worst.causes...) {
			worst = r
		}
	}
	if total < minWaitShare {
		return Verdict{Loader, fmt.Sprintf("processes wait for only %.0f%% of their time", 100*total),
			"Storage keeps up. If the GPUs are idle, add loader workers or make decoding cheaper."}
	}
	cause := worst.causes[0]
	for _, other := range worst.causes {
		if c.Waited[other] > c.Waited[cause] {
			cause = other
		}
	}
	reason := fmt.Sprintf("processes wait for %s for %.0f%% of their time",
		explanations[cause].what, 100*c.share(cause))
	v := Verdict{worst.name, reason, explanations[cause].advice}
	mean := c.ReadBytes() / max(1, c.Opens)
	if cause != activity.Upload && c.Opens >= manyFiles && mean < smallFileBytes {
		v.Reason += fmt.Sprintf(", and read only %d KiB per file", mean>>10)
		v.Advice += " Small files are faster in tar shards, or with more workers."
	}
	return v
}
