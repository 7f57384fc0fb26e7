package staging

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// openDirName is the subdirectory of a disk for the files of [File.Persist]. A process holds a
// shared flock on each one that it uses.
const openDirName = "open"

// An ID identifies a persistent file within its area; see [File.Persist]. The zero ID means no file.
type ID uint64

func (d Disk) path(id ID) string {
	return filepath.Join(d.Dir, openDirName, fmt.Sprintf("%016x", uint64(id)))
}

// Persist makes the file, including later changes, survive the end of this process, but not a reboot. The next process
// passes the returned ID to [File.Reopen]. If the file cannot be linked or the area is sealed, Persist returns an error
// and the file stays temporary.
func (f *File) Persist() (ID, error) {
	id := ID(rand.Uint64() | 1)
	if err := linkLocked(f.file, f.disk.path(id)); err != nil {
		return 0, err
	}
	if f.area.sealed.Load() { // in this order, Seal cannot miss the file
		return 0, errors.Join(errSealed, os.Remove(f.disk.path(id)))
	}
	f.id = id
	return id, nil
}

// linkLocked names an unnamed file, and locks it first so that RemoveOrphans spares it.
func linkLocked(file *os.File, name string) error {
	if err := unix.Flock(int(file.Fd()), unix.LOCK_SH); err != nil {
		return fmt.Errorf("lock staging file: %w", err)
	}
	err := link(file, name)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.Mkdir(filepath.Dir(name), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return link(file, name)
}

func link(file *os.File, name string) error {
	source := fmt.Sprint("/proc/self/fd/", file.Fd())
	if err := unix.Linkat(unix.AT_FDCWD, source, unix.AT_FDCWD, name, unix.AT_SYMLINK_FOLLOW); err != nil {
		return fmt.Errorf("link %s: %w", name, err)
	}
	return nil
}

// moveID atomically makes the ID of f, if it has one, refer to the current descriptor.
func (f *File) moveID() error {
	if f.id == 0 {
		return nil
	}
	temp := f.disk.path(ID(rand.Uint64()))
	if err := linkLocked(f.file, temp); err != nil {
		return err
	}
	if err := os.Rename(temp, f.disk.path(f.id)); err != nil {
		return errors.Join(err, os.Remove(temp))
	}
	return nil
}

// Reopen makes f, which must be new, take over the persistent file id. The content is the first size bytes of that
// file. Reopen ignores the quota, because the bytes are already on the disk. If the persistent file is missing or too
// short, Reopen returns an error and leaves f unchanged.
func (f *File) Reopen(id ID, size int64) error {
	disk, file, err := f.area.openByID(id)
	if err != nil {
		return err
	}
	frozen, err := lockNamed(file, size)
	if err != nil {
		return errors.Join(fmt.Errorf("reopen %s: %w", file.Name(), err), file.Close())
	}
	_ = f.file.Close() // it is empty
	f.space.release()
	f.area.countOpen(f.disk, -1)
	f.area.countOpen(disk, 1)
	f.disk = disk
	f.file = file
	f.id = id
	f.size = size
	f.frozen.Store(frozen)
	f.space = f.area.newSpace(disk, f.tenant)
	f.space.files.Force(0, 1)
	f.space.force(size)
	f.area.Charge(f.tenant, size)
	return nil
}

// openByID opens a persistent file on whichever disk has it.
func (a *Area) openByID(id ID) (Disk, *os.File, error) {
	var errs []error
	for _, disk := range a.Disks() {
		file, err := os.OpenFile(disk.path(id), os.O_RDWR, 0)
		if err == nil {
			return disk, file, nil
		}
		errs = append(errs, err)
	}
	return Disk{}, nil, errors.Join(errs...)
}

// lockNamed locks a persistent file and reports whether it may have another hard link. If not, it removes what an
// unfinished call has written beyond size.
func lockNamed(file *os.File, size int64) (frozen bool, err error) {
	var st unix.Stat_t
	fd := int(file.Fd())
	if err := errors.Join(unix.Flock(fd, unix.LOCK_SH), unix.Fstat(fd, &st)); err != nil {
		return false, err
	}
	switch {
	case st.Size < size:
		return false, fmt.Errorf("it has %d of %d bytes", st.Size, size)
	case st.Nlink > 1 || st.Mode&linkedMode == linkedMode:
		return true, nil
	}
	return false, file.Truncate(size)
}

// RemoveOrphans deletes the persistent files that no process is using, and returns their number. It preserves the
// content of labeled files; see [File.Label]. It also deletes old notes. If a file cannot be deleted, it continues with
// the others and joins the errors.
//
// A file that awaits [File.Reopen] looks unused. Therefore, call RemoveOrphans only after reopening all files that are
// still needed, and cancel ctx before calling [File.Detach] on any file.
func (a *Area) RemoveOrphans(ctx context.Context) (removed int, err error) {
	if a.Dir == "" {
		return 0, nil
	}
	for _, disk := range a.Disks() {
		n, diskErr := removeUnused(ctx, filepath.Join(disk.Dir, openDirName), "", func(file *os.File) error {
			_, err := disk.keepLabeled(file.Name())
			return err
		})
		removed += n
		err = errors.Join(err, diskErr)
	}
	return removed, errors.Join(err, a.removeOldNotes())
}

// errInUse is the error of flock for a file that a process has locked.
const errInUse = unix.EWOULDBLOCK

// removeUnused deletes the files in dir that start with prefix, that no process has locked, and for
// which prepare succeeds. It returns their number.
func removeUnused(ctx context.Context, dir, prefix string, prepare func(*os.File) error) (removed int, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		removeErr := removeUnlocked(ctx, filepath.Join(dir, e.Name()), prepare)
		switch {
		case removeErr == nil:
			removed++
		case !errors.Is(removeErr, errInUse) && !errors.Is(removeErr, fs.ErrNotExist):
			err = errors.Join(err, removeErr)
		}
	}
	return removed, err
}

func removeUnlocked(ctx context.Context, name string, prepare func(*os.File) error) error {
	file, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil { // the file may be unlocked because it was detached
		return err
	}
	opened, err := file.Stat()
	if err != nil {
		return err
	}
	current, err := os.Stat(name)
	if err != nil {
		return err
	}
	if !os.SameFile(opened, current) { // moveID has replaced the file and released the old one
		return errInUse
	}
	if err := prepare(file); err != nil {
		return err
	}
	return os.Remove(name)
}
