package staging

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
)

// A Disk is a directory for staging files, and the budget for their space and inodes.
type Disk struct {
	Dir    string
	Budget *budget.Budget
}

// Disks returns all disks of the area, starting with the one for [Area.Dir].
func (a *Area) Disks() []Disk { return append([]Disk{{a.Dir, a.Budget}}, a.MoreDisks...) }

// diskOf returns the disk whose directory is the nearest above a file, or else the first.
func (a *Area) diskOf(name string) Disk {
	disks := a.Disks()
	for dir := filepath.Dir(name); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		i := slices.IndexFunc(disks, func(d Disk) bool { return filepath.Clean(d.Dir) == dir })
		if i >= 0 {
			return disks[i]
		}
	}
	return disks[0]
}

// CheckDir returns an error if the file system of dir would lose synced files at a reboot, or cannot create staging
// files. It ignores errors that may be temporary.
func CheckDir(dir string) error {
	var st unix.Statfs_t
	err := unix.Statfs(dir, &st)
	if err == nil && (uint32(st.Type) == unix.TMPFS_MAGIC || uint32(st.Type) == unix.RAMFS_MAGIC) {
		return errors.New("its file system is in memory")
	}
	file, err := os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) {
		return errors.New("its file system lacks O_TMPFILE")
	}
	if err == nil {
		_ = file.Close() // it is empty
	}
	return nil
}

// usableDisks returns the disks for new files, or the first if none is usable.
func (a *Area) usableDisks() []Disk {
	usable := slices.DeleteFunc(a.Disks(), func(d Disk) bool { return a.Usable != nil && !a.Usable(d.Dir) })
	if len(usable) == 0 {
		return a.Disks()[:1]
	}
	return usable
}

// pickDisk chooses the disk for a new file, and counts the file as open there. It picks the disk with the most free
// space per open file, so that concurrent saves spread over the disks. Because the open files may be small logs, it
// skips any disk that has less than half the free space of another.
func (a *Area) pickDisk(disks []Disk) Disk {
	free := make([]int64, len(disks))
	for i, d := range disks {
		if len(disks) > 1 {
			d.Budget.UpdateDiskLimit()
			used, limit := d.Budget.Usage(budget.DiskBytes)
			free[i] = limit - used
		}
	}
	most := slices.Max(free)
	a.mu.Lock()
	defer a.mu.Unlock()
	share := func(i int) int64 { return free[i] / (a.open[disks[i].Dir] + 1) }
	best := slices.Index(free, most)
	for i := range disks {
		if free[i] >= most/2 && share(i) > share(best) {
			best = i
		}
	}
	a.countOpenLocked(disks[best], 1)
	return disks[best]
}

func (a *Area) countOpen(d Disk, n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.countOpenLocked(d, n)
}

func (a *Area) countOpenLocked(d Disk, n int64) {
	if a.open == nil {
		a.open = make(map[string]int64)
	}
	a.open[d.Dir] += n
}

// makeDirs durably creates the directory rel, and its parents, on a disk.
func (a *Area) makeDirs(d Disk, rel string) error {
	a.dirMu.Lock() // no caller may find a directory that is not synced yet
	defer a.dirMu.Unlock()
	if _, err := os.Stat(filepath.Join(d.Dir, rel)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	err := os.MkdirAll(filepath.Join(d.Dir, rel), 0o700)
	for parent := rel; parent != "." && err == nil; {
		parent = filepath.Dir(parent)
		err = a.Sync(filepath.Join(d.Dir, parent))
	}
	if err != nil {
		_ = os.Remove(filepath.Join(d.Dir, rel)) // so that the next call syncs again
	}
	return err
}
