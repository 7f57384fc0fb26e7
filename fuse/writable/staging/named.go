package staging

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// openDirName is the subdirectory of an area for the files of [File.Persist]. A process holds a
// shared flock on each one that it uses.
const openDirName = "open"

// An ID names a persistent file within its area. The zero ID names none.
type ID uint64

func (a *Area) path(id ID) string {
	return filepath.Join(a.Dir, openDirName, fmt.Sprintf("%016x", uint64(id)))
}

// Persist makes the content, including later changes, outlast this process, though not a reboot.
// The next process passes the ID to [File.Restore]. If the file cannot be linked, it returns the
// error and the file stays temporary.
func (f *File) Persist() (ID, error) {
	id := ID(rand.Uint64() | 1)
	if err := linkLocked(f.file, f.area.path(id)); err != nil {
		return 0, err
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
	temp := f.area.path(ID(rand.Uint64()))
	if err := linkLocked(f.file, temp); err != nil {
		return err
	}
	if err := os.Rename(temp, f.area.path(f.id)); err != nil {
		return errors.Join(err, os.Remove(temp))
	}
	return nil
}

// Restore replaces the content of a new file with the first size bytes of a persistent one, and
// takes over its ID. It ignores the quota, because the bytes are on the disk already. It fails if
// that file is missing or too short, and then leaves f unchanged.
func (f *File) Restore(id ID, size int64) error {
	file, err := os.OpenFile(f.area.path(id), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	kept, err := claim(file, size)
	if err != nil {
		return errors.Join(fmt.Errorf("restore %s: %w", file.Name(), err), file.Close())
	}
	_ = f.file.Close() // it is empty
	f.file = file
	f.id = id
	f.size = size
	f.frozen = kept
	f.space.force(size)
	f.area.Charge(f.tenant, size)
	return nil
}

// claim locks a persistent file and reports whether Keep has given it another name. If not, it
// removes what an unfinished call has written beyond size.
func claim(file *os.File, size int64) (kept bool, err error) {
	var st unix.Stat_t
	fd := int(file.Fd())
	if err := errors.Join(unix.Flock(fd, unix.LOCK_SH), unix.Fstat(fd, &st)); err != nil {
		return false, err
	}
	switch {
	case st.Size < size:
		return false, fmt.Errorf("it has %d of %d bytes", st.Size, size)
	case st.Nlink > 1:
		return true, nil
	}
	return false, file.Truncate(size)
}

// Detach is like Close, but leaves a persistent file for the next process.
func (f *File) Detach() {
	f.id = 0
	f.Close()
}

// RemoveOrphans deletes the persistent files that no process uses, and returns their number. It must
// not start before all files that are still needed have been restored, and ctx must be done before
// any is detached. It continues past a file that it cannot delete, and joins the errors.
func (a *Area) RemoveOrphans(ctx context.Context) (removed int, err error) {
	dir := filepath.Join(a.Dir, openDirName)
	entries, err := os.ReadDir(dir)
	if a.Dir == "" || errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	for _, e := range entries {
		switch removeErr := removeUnlocked(ctx, filepath.Join(dir, e.Name())); {
		case removeErr == nil:
			removed++
		case !errors.Is(removeErr, unix.EWOULDBLOCK) && !errors.Is(removeErr, fs.ErrNotExist):
			err = errors.Join(err, removeErr)
		}
	}
	return removed, err
}

func removeUnlocked(ctx context.Context, name string) error {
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
		return unix.EWOULDBLOCK
	}
	return os.Remove(name)
}
