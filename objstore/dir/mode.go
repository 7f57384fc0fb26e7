package dir

import (
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// modeOf returns the permissions of a file that is being stored. The umask or the directory's default ACL decides
// which of its readers may write.
func modeOf(saved objstore.Saved) uint32 {
	mode := saved.Mode
	if mode == 0 {
		return sharedMode
	}
	return (sharedMode | mode&0o111) &^ objstore.Withheld(mode)
}

// SetMode implements [objstore.Namespace]. It keeps the bits that the daemon needs, and adds none that a new file
// would lack.
func (w *Writer) SetMode(_ context.Context, key string, from, to uint32) error {
	return w.withFile(key, func(f *os.File, l location) error {
		var st unix.Stat_t
		if err := unix.Fstat(int(f.Fd()), &st); err != nil {
			return err
		}
		if !w.tenant.mayChangeMode(&st) {
			return fs.ErrPermission
		}
		needed := uint32(privateMode)
		if st.Mode&unix.S_IFMT == unix.S_IFDIR {
			needed = 0o700
		}
		removed := (from&^to | objstore.Withheld(to)) & 0o777 &^ needed
		added := to &^ from &^ st.Mode & 0o777
		if added != 0 {
			fresh, err := w.statNewFile(l.dir)
			if err != nil {
				return err
			}
			added &= fresh.Mode
		}
		return changeMode(f, &st, st.Mode&^removed|added)
	})
}

// statNewFile returns the attributes that the umask, a default ACL or a file server give to a new file in dir.
func (w *Writer) statNewFile(dir int) (st unix.Stat_t, _ error) {
	probe := location{dir, objstore.TempPrefix + rand.Text()}
	f, err := probe.openWithMode(unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, 0o777)
	if err != nil {
		return st, err
	}
	defer probe.remove()
	defer f.Close()
	err = errors.Join(w.tenant.adopt(int(f.Fd()), dir), unix.Fstat(int(f.Fd()), &st))
	return st, err
}

// changeMode does nothing if f has the mode already, because a new change time would invalidate its cached data.
func changeMode(f *os.File, st *unix.Stat_t, mode uint32) error {
	if mode == st.Mode {
		return nil
	}
	return unix.Fchmod(int(f.Fd()), mode&0o7777)
}
