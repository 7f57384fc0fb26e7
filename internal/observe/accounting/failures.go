package accounting

import (
	"cmp"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/objstore"
)

// ErrorWindow is how long an error needs attention. The alert ShardwellVolumeErrors lasts as long, and so do the
// metrics of a mount that has ended.
const ErrorWindow = groupRetention

// failures are the errors that a program cannot expect in normal operation, unlike ENOENT.
var failures = []syscall.Errno{
	syscall.EIO, syscall.EACCES, syscall.ENOSPC, syscall.EDQUOT, syscall.ENFILE, syscall.ENOMEM,
}

// lastErrors adds the error of a reader whose file was overwritten, which does not concern the administrator.
var lastErrors = append(slices.Clip(failures), syscall.ESTALE)

// LastError describes the latest failure of a mount with its age, or returns "" if there was none. It also reports
// whether that failure is within [ErrorWindow]. It omits the cause, which can quote the request of another tenant.
func LastError(s *kernel.RequestStats) (text string, isRecent bool) {
	errno := slices.MaxFunc(lastErrors, func(a, b syscall.Errno) int {
		return cmp.Compare(s.FailedAt[a].Load(), s.FailedAt[b].Load())
	})
	at := s.FailedAt[errno].Load()
	if at == 0 {
		return "", false
	}
	text = errno.Error()
	if time.Duration(at-s.CredentialsFailedAt.Load()) < time.Second { // a request sets both times
		text += fmt.Sprintf(" (%v)", objstore.ErrCredentials)
	}
	age := time.Since(time.Unix(0, at))
	return fmt.Sprintf("%s, %v ago", text, age.Round(time.Second)), age < ErrorWindow
}

// lastFault returns the time of the mount's latest fault in Unix nanoseconds, or 0.
func (m Mount) lastFault() int64 {
	s := m.Session.Requests()
	at := s.CredentialsFailedAt.Load()
	for _, errno := range failures {
		if errno != syscall.EACCES || !m.OfTenant {
			at = max(at, s.FailedAt[errno].Load())
		}
	}
	return at
}

// FaultAge returns the time since the latest fault, or false if there was none. A fault is a failure that concerns the
// administrator, which is any but the denial of a file to a tenant with valid credentials.
func (c *Counters) FaultAge() (time.Duration, bool) {
	return time.Since(time.Unix(0, c.lastFault)), c.lastFault != 0
}
