package accounting

import (
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/activity"
)

func TestErrorOutlastsItsJobAndMount(t *testing.T) {
	for _, tt := range []struct {
		errno                      syscall.Errno
		ofTenant, badKeys, isFault bool
		want                       string
	}{
		{errno: syscall.ENOENT},
		{errno: syscall.ESTALE, want: "stale file handle, 1m17s ago"},
		{errno: syscall.EIO, ofTenant: true, isFault: true, want: "input/output error, 1m17s ago"},
		{errno: syscall.EACCES, ofTenant: true, want: "permission denied, 1m17s ago"},
		{errno: syscall.EACCES, isFault: true, want: "permission denied, 1m17s ago"},
		{syscall.EACCES, true, true, true, "permission denied (no usable credentials), 1m17s ago"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := new(scriptedSession)
			mounts := []Mount{{Session: s, OfTenant: tt.ofTenant, Conditions: noConditions}}
			l := NewLedger(func() []Mount { return mounts })
			s.stats.FailedAt[tt.errno].Store(time.Now().UnixNano())
			if tt.badKeys {
				s.stats.CredentialsFailedAt.Store(time.Now().UnixNano())
			}
			advance(l, 77*time.Second)
			r, _ := l.Report(s)
			if r.LastError != tt.want || strings.Contains(r.Total.Advice, "last error") != (tt.want != "") {
				t.Errorf("%+v: got %q with the advice %q", tt, r.LastError, r.Total.Advice)
			}
			mounts = nil
			advance(l, time.Second)
			if age, isFault := l.Groups()[0].FaultAge(); isFault != tt.isFault || (isFault && age != 78*time.Second) {
				t.Errorf("%+v: FaultAge = %v, %t", tt, age, isFault)
			}
		})
	}
}

func TestDriveIsBlamedOnlyWithEvidence(t *testing.T) {
	for _, inMemory := range []bool{false, true} {
		for cpu, isBusy := range map[time.Duration]bool{time.Second: false, 20 * time.Second: true} {
			c := Counters{Active: time.Minute, Drive: DriveWaits{Waited: 35 * time.Second, Elapsed: time.Minute}}
			c.Waited[activity.Disk] = c.Drive.Waited
			c.Waited[activity.CPU] = cpu
			bottleneck, _, advice := judge(c, Conditions{CacheInMemory: inMemory})
			if want := !inMemory && !isBusy; (bottleneck == Disk) != want || (advice != "") != want {
				t.Errorf("in memory %t, busy %t: got %s, %q", inMemory, isBusy, bottleneck, advice)
			}
		}
	}
}

func TestMountThatEndsBetweenSamplesIsCounted(t *testing.T) {
	s := new(scriptedSession)
	mounts := []Mount{{Session: s, Conditions: noConditions}}
	l := NewLedger(func() []Mount { return mounts })
	l.Track()
	s.stats.Bytes[activity.FromPeer].Add(100)
	mounts = nil
	l.sample(tick{now: time.Now()})
	if got := l.Total().Bytes[activity.FromPeer]; got != 100 {
		t.Errorf("counted %d bytes, want 100", got)
	}
}
