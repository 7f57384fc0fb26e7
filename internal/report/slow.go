package report

import "fmt"

// slowWork describes each value of Member.SlowCause.
var slowWork = map[string]string{
	"link":   "sending data (network or CPU)",
	"disk":   "reading or writing its cache disks",
	"origin": "loading from an origin",
	"relay":  "relaying a broadcast",
}

// Slowness returns a message that says why readers avoid the member. Call it only if SlowCause is set.
func (m *Member) Slowness() string {
	return fmt.Sprintf("member %s is %.1f times slower than the others at %s, so readers avoid it",
		m.Name, m.SlowFactor, slowWork[m.SlowCause])
}
