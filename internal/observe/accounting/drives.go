package accounting

import (
	"cmp"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/shardwell/shardwell/base/activity"
)

// A Drive is the state of a cache directory at one instant.
type Drive struct {
	Path    string
	Stalled int64 // downloads and opens that are waiting for the drive to finish pending writes
	Calls   int   // system calls in progress
	Written int64 // total bytes written; never decreases
	Read    int64 // total bytes read; never decreases
}

// DriveWaits measures the time that processes spent waiting because of a cache drive.
type DriveWaits struct {
	Waited  time.Duration // a part of Counters.Waited
	Elapsed time.Duration // the total duration of the samples that had such waits
	Bytes   int64         // the bytes that the drive transferred during those samples
}

// busiestDrive returns the drive with the most stalls, or else the most calls. Its Written and Read count only the
// bytes since the previous call. The caller holds l.mu.
func (l *Ledger) busiestDrive() (busiest Drive) {
	if l.Drives == nil {
		return busiest
	}
	previous := l.drives
	l.drives = l.Drives()
	for i, before := range previous {
		d := l.drives[i]
		d.Written -= before.Written
		d.Read -= before.Read
		if cmp.Or(cmp.Compare(d.Stalled, busiest.Stalled), cmp.Compare(d.Calls, busiest.Calls)) > 0 {
			busiest = d
		}
	}
	return busiest
}

// noteDrive attributes a sample's disk waits to d, the busiest drive. Waits for the origin or for peers do not count,
// even while d stalls downloads, because those downloads may belong to other mounts.
func (m *meter) noteDrive(d Drive, waited, elapsed time.Duration) {
	if d.Stalled > 0 {
		d.Read = 0 // writing is the limit, and recent blocks are read from the page cache
	}
	if d.Path != "" && waited > 0 {
		m.drive = d.Path
		m.driveWaits.Waited += waited
		m.driveWaits.Elapsed += elapsed
		m.driveWaits.Bytes += d.Written + d.Read
	}
}

// explainDrive describes a drive that limits a job.
func explainDrive(c Counters, path string) explanation {
	rate := humanize.IBytes(uint64(float64(c.Drive.Bytes) / c.Drive.Elapsed.Seconds()))
	advice := "check the drive for other load, or use faster drives or several as RAID 0"
	if c.Bytes[activity.FromOrigin] > 0 {
		advice += "; a node stores its share of every download, unless the mount has `--cache-policy none`"
	}
	what := fmt.Sprintf("the cache drive of %s, which transfers only %s/s", path, rate)
	return explanation{activity.Disk, Disk, what, advice}
}

// canBlameDrive reports whether the waits for the cache show that a drive is slow. A thread that loses its CPU during a
// system call also seems to wait for the drive, so the waits for a CPU must be far shorter.
func canBlameDrive(c Counters, now Conditions) bool {
	isBusy := 4*c.Waited[activity.CPU] > c.Waited[activity.Disk]
	return now.DiskFailed || (!now.CacheInMemory && !isBusy)
}
