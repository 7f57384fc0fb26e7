package accounting

import (
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/activity"
)

// maxErrorBytes keeps a report far below the kernel's limit of 64 KiB for an extended attribute.
const maxErrorBytes = 1024

// A Report is the output of "shardwell status DIR --json". Field names are stable. It holds nothing about
// other mounts.
type Report struct {
	URI      string   `json:"uri"`
	Problems []string `json:"problems"` // for people; never null
	Upload   Upload   `json:"upload"`
	// Processes is the number of processes that have used the mount recently, as far as the daemon can see
	// them.
	Processes int    `json:"processes"`
	Recent    Period `json:"recent"`
	Total     Period `json:"total"` // since the mount, or since the daemon restarted
}

// Upload describes the acknowledged changes under the mount's prefix that await upload.
type Upload struct {
	Changes    int     `json:"changes"`
	Bytes      int64   `json:"bytes"`
	AgeSeconds float64 `json:"ageSeconds"` // of the oldest change
	Error      string  `json:"error"`      // why the upload is stuck, or empty
}

// A Period holds the figures of a mount for a span of time.
type Period struct {
	Verdict
	Seconds       float64            `json:"seconds"`
	ActiveSeconds float64            `json:"activeSeconds"`
	WaitSeconds   map[string]float64 `json:"waitSeconds"` // of the average process, by cause
	WaitShare     float64            `json:"waitShare"`   // their sum, as a fraction of ActiveSeconds

	Bytes        map[string]int64 `json:"bytes"` // by source
	ReadBytes    int64            `json:"readBytes"`
	SavedBytes   int64            `json:"savedBytes"` // the part of ReadBytes that did not come from the origin
	HitRatio     float64          `json:"hitRatio"`   // SavedBytes / ReadBytes, or 0
	WrittenBytes int64            `json:"writtenBytes"`

	Opens  int64 `json:"opens"`
	Reads  int64 `json:"reads"`
	Errors int64 `json:"errors"`
	// Quantiles of the duration of a read, rounded up to a power of two microseconds.
	ReadMedianSeconds float64 `json:"readMedianSeconds"`
	ReadP99Seconds    float64 `json:"readP99Seconds"`
}

func newPeriod(c Counters, length time.Duration, now Conditions) Period {
	p := Period{
		Verdict: judge(c, now), Seconds: length.Seconds(), ActiveSeconds: c.Active.Seconds(),
		WaitSeconds: make(map[string]float64), Bytes: make(map[string]int64),
		ReadBytes: c.ReadBytes(), SavedBytes: c.ReadBytes() - c.Bytes[activity.FromOrigin],
		WrittenBytes: c.WrittenBytes, Opens: c.Opens, Reads: c.ReadCount(), Errors: c.Errors,
		ReadMedianSeconds: c.readQuantile(0.5).Seconds(), ReadP99Seconds: c.readQuantile(0.99).Seconds(),
	}
	p.HitRatio = float64(p.SavedBytes) / float64(max(1, p.ReadBytes))
	for cause := range activity.NumCauses {
		p.WaitSeconds[cause.String()] = c.Waited[cause].Seconds()
		p.WaitShare = min(1, p.WaitShare+c.share(cause))
	}
	for from := range activity.NumSources {
		p.Bytes[from.String()] = c.Bytes[from]
	}
	return p
}

// Conditions are the faults around a mount that its counters do not show.
type Conditions struct {
	OriginDownSince time.Time // zero unless the mount's bucket has an outage
	DiskFailed      bool      // a cache directory of the node is not in its normal state
	Upload          Upload
}

func (c Conditions) problems(recentErrors int64) []string {
	problems := []string{}
	if !c.OriginDownSince.IsZero() {
		problems = append(problems, fmt.Sprintf("the origin has not responded for %v; only cached data is readable",
			time.Since(c.OriginDownSince).Round(time.Second)))
	}
	if c.Upload.Error != "" {
		problems = append(problems, "the upload is stuck: "+c.Upload.Error)
	}
	if c.DiskFailed {
		problems = append(problems, "a cache disk of this node is not working normally")
	}
	if recentErrors > 0 {
		problems = append(problems, fmt.Sprintf("failed requests: %d; the node's log has the cause", recentErrors))
	}
	return problems
}
