package dir

import (
	"context"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
)

const (
	// openedXattr holds [objstore.Saved.Opened], if the file system has extended attributes.
	openedXattr = "user.shardwell.opened"
	// Otherwise the access time holds that time plus openedOffset. With relatime, a read leaves an access time alone if
	// it is later than the file's other times. One that a read has set decodes to a time before any racing open.
	openedOffset = 24 * time.Hour
)

// markOpened records when the program opened f. It returns the access time that f needs for that, or the zero time.
func markOpened(f *os.File, saved objstore.Saved) time.Time {
	if saved.Opened.IsZero() || unix.Fsetxattr(int(f.Fd()), openedXattr, []byte(saved.OpenedText()), 0) == nil {
		return time.Time{}
	}
	return saved.Opened.Add(openedOffset)
}

// OpenedAt implements [objstore.Namespace].
func (w *Writer) OpenedAt(_ context.Context, key string) (opened time.Time, err error) {
	err = w.withFile(key, func(f *os.File, _ location) error {
		text := make([]byte, len(time.RFC3339Nano))
		n, err := unix.Fgetxattr(int(f.Fd()), openedXattr, text)
		if err == nil {
			opened = objstore.ParseTime(string(text[:n]))
			return nil
		}
		info, err := f.Stat()
		if err != nil {
			return err
		}
		accessed := time.Unix(info.Sys().(*syscall.Stat_t).Atim.Unix())
		marked := accessed.Add(-openedOffset)
		if accessed.After(time.Now().Add(openedOffset/2)) && marked.Before(info.ModTime()) {
			opened = marked
		}
		return nil
	})
	return opened, err
}
