package dir

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

// openedXattr holds [objstore.Saved.Opened], if the file system has extended attributes.
const openedXattr = "user.shardwell.opened"

func markOpened(ctx context.Context, f *os.File) {
	if opened := objstore.SavedWith(ctx).OpenedText(); opened != "" {
		_ = unix.Fsetxattr(int(f.Fd()), openedXattr, []byte(opened), 0)
	}
}

// OpenedAt implements [objstore.Namespace].
func (w *Writer) OpenedAt(_ context.Context, key string) (opened time.Time, err error) {
	err = w.withFile(key, func(f *os.File, _ location) error {
		text := make([]byte, len(time.RFC3339Nano))
		n, _ := unix.Fgetxattr(int(f.Fd()), openedXattr, text) // -1 if there is none
		opened = objstore.ParseTime(string(text[:max(n, 0)]))
		return nil
	})
	return opened, err
}
