package dir

import (
	"context"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// modeOf returns the permissions of a file that is stored with ctx, before the umask. The daemon must be able to read
// it.
func modeOf(ctx context.Context) uint32 {
	mode := objstore.SavedWith(ctx).Mode
	if mode == 0 {
		return sharedMode
	}
	return mode&0o777 | privateMode
}

// SetMode implements [objstore.Namespace]. It keeps the bits that the daemon needs, and those that are no permissions.
func (w *Writer) SetMode(_ context.Context, key string, mode uint32) error {
	return w.withFile(key, func(f *os.File, _ location) error {
		var st unix.Stat_t
		if err := unix.Fstat(int(f.Fd()), &st); err != nil {
			return err
		}
		if w.tenant != nil && st.Uid != w.tenant.uid {
			return fs.ErrPermission
		}
		needed := uint32(privateMode)
		if st.Mode&unix.S_IFMT == unix.S_IFDIR {
			needed = 0o700
		}
		wanted := st.Mode&0o7000 | mode&st.Mode&0o666 | mode&0o111 | needed
		if wanted == st.Mode&0o7777 {
			return nil // a new change time would invalidate the cached data
		}
		return unix.Fchmod(int(f.Fd()), wanted)
	})
}
