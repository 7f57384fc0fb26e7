package report

import "github.com/shardwell/shardwell/internal/auth"

// A DoctorRequest selects the checks of a [Diagnosis].
type DoctorRequest struct {
	URI         string            // location whose access to check; optional
	Options     map[string]string // see config.Config.WithAttributes
	Credentials auth.Credentials  // override the credentials selected by Options
	Writable    bool              // also test writes under URI
}

// A Diagnosis is the output of "shardwell doctor --json".
type Diagnosis struct {
	Node     string    `json:"node"` // empty if no running node was checked
	Findings []Finding `json:"findings"`
}

// A Finding is the outcome of one check. Check and Result are stable; the texts are not.
type Finding struct {
	Check  string `json:"check"`
	Result Result `json:"result"`
	Detail string `json:"detail"`
	Remedy string `json:"remedy,omitempty"` // always set for Warn and Fail
}

// A Result classifies a [Finding].
type Result string

// Results of a check.
const (
	OK   Result = "ok"
	Skip Result = "skip" // not applicable
	Warn Result = "warn" // works, but slowly or with a risk
	Fail Result = "fail" // does not work
)
