package staging

import (
	"cmp"
	"errors"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

const (
	// labelsDirName is the subdirectory of a disk with a symbolic link from the ID of each labeled file to its label.
	labelsDirName = "labels"
	// unsavedDirName is the subdirectory of a disk for labeled files that nothing will store. It has a
	// subdirectory for each tenant.
	unsavedDirName = "unsaved"
	// maxUnsavedFiles and maxUnsavedBytes bound the files of one tenant, who is not charged for them. They cover
	// the logs of a mount, and 20 logs of 200 MB.
	maxUnsavedFiles = 1024
	maxUnsavedBytes = 4 << 30
	// maxUnsavedShares is the number of tenants that can reach those bounds on one node.
	maxUnsavedShares = 16
)

// Label protects a persistent file whose data was acknowledged to the writer and must not be lost. [File.Abandon] and
// [Area.RemoveOrphans] keep a labeled file under the given name instead of deleting it. [File.Close] still deletes it.
// The caller must choose names that sort from oldest to newest. Only the first call has an effect. Label syncs nothing,
// and returns only file system errors.
func (f *File) Label(name string) error {
	if f.tenant != "" {
		name = filepath.Join("tenant-"+url.PathEscape(f.tenant), name)
	}
	label := labelOf(f.disk.path(f.id))
	err := errors.Join(os.MkdirAll(filepath.Dir(label), 0o700), os.Symlink(name, label))
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// labelOf returns the path of a persistent file's label.
func labelOf(name string) string {
	return filepath.Join(name, "../..", labelsDirName, filepath.Base(name))
}

// Abandon closes the file. If the file is labeled, Abandon keeps it and returns its new path. Otherwise it deletes the
// file and returns "". After an error, the file is left to [Area.RemoveOrphans].
func (f *File) Abandon() (path string, err error) {
	path, err = f.disk.keepLabeled(f.disk.path(f.id))
	f.close(err != nil)
	return path, err
}

// keepLabeled links a persistent file into unsavedDirName if it has a label, and returns the new path or "".
func (d Disk) keepLabeled(name string) (string, error) {
	label := labelOf(name)
	target, err := os.Readlink(label)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	path := filepath.Join(d.Dir, unsavedDirName, target)
	err = errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.Link(name, path))
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return "", err
	}
	return path, os.Remove(label)
}

// An Unsaved describes a labeled file that was kept on the local disk because it could not be stored; see [File.Label].
type Unsaved struct {
	fs.FileInfo
	Path string

	tenantDir string
}

// TrimUnsaved limits the space that [Unsaved] files take. Each tenant may keep 1,024 files and 4 GiB. TrimUnsaved
// deletes a tenant's oldest files to meet these limits, but never its newest file. All tenants together may keep 16
// times as much. To meet that limit, TrimUnsaved deletes the most recently added files, so that one tenant cannot push
// out the files of another.
//
// It returns the remaining files, newest first, and the deleted ones. It skips files that it cannot list, and keeps
// files that it cannot delete.
func (a *Area) TrimUnsaved() (kept, deleted []Unsaved) {
	var all []Unsaved
	for _, disk := range a.Disks() {
		if disk.Dir != "" {
			all = append(all, disk.listUnsaved("")...)
		}
	}
	slices.SortFunc(all, func(a, b Unsaved) int { return strings.Compare(b.Name(), a.Name()) })
	files := make(map[string]int)
	bytes := make(map[string]int64)
	for _, file := range all {
		tenant := file.tenantDir
		files[tenant]++
		bytes[tenant] += file.Size()
		isExcess := files[tenant] > maxUnsavedFiles || (files[tenant] > 1 && bytes[tenant] > maxUnsavedBytes)
		if isExcess && os.Remove(file.Path) == nil {
			deleted = append(deleted, file)
		} else {
			kept = append(kept, file)
		}
	}
	var total int64
	for i, file := range slices.SortedFunc(slices.Values(kept), compareArrivals) {
		total += min(file.Size(), maxUnsavedBytes) // one huge file must not use up the shares of all tenants
		isExcess := i >= maxUnsavedShares*maxUnsavedFiles || total > maxUnsavedShares*maxUnsavedBytes
		if isExcess && os.Remove(file.Path) == nil {
			deleted = append(deleted, file)
			kept = slices.DeleteFunc(kept, func(other Unsaved) bool { return other.Path == file.Path })
		}
	}
	return kept, deleted
}

// compareArrivals compares the change times of two files, which keepLabeled has set by linking them.
func compareArrivals(a, b Unsaved) int {
	arrival := func(file Unsaved) int64 { return file.Sys().(*syscall.Stat_t).Ctim.Nano() }
	return cmp.Or(cmp.Compare(arrival(a), arrival(b)), strings.Compare(a.Name(), b.Name()))
}

// listUnsaved returns the kept files in a tenant's directory, or all of them if tenantDir is empty.
func (d Disk) listUnsaved(tenantDir string) (all []Unsaved) {
	dir := filepath.Join(d.Dir, unsavedDirName, tenantDir)
	entries, _ := os.ReadDir(dir) // it rarely exists
	for _, e := range entries {
		if e.IsDir() {
			all = append(all, d.listUnsaved(filepath.Join(tenantDir, e.Name()))...)
		} else if info, err := e.Info(); err == nil {
			all = append(all, Unsaved{info, filepath.Join(dir, e.Name()), tenantDir})
		}
	}
	return all
}
