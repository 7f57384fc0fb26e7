package dir

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore"
)

// copyStepBytes is the amount that Put copies between checks of its context.
const copyStepBytes = 1 << 20

// The permissions of new files, before the umask.
const (
	sharedMode  = 0o666
	privateMode = 0o600
)

// A Writer implements [objstore.Writer] with temporary files and rename(2). It follows no symbolic
// links, because one could lead out of the directory that a mount may modify.
//
// Creating a file is exclusive on every file system. Replacing or deleting one checks its version
// under flock(2), which excludes other machines only if the file system has cluster-wide locks.
type Writer struct {
	Budget *budget.Budget // limits the memory of Load; optional, set it before the first call
	Pace   objstore.Pace  // limits the write rate; optional, set it before the first call

	store   *Store
	stats   *objstore.WriteStats
	tenant  *tenant // see ForTenant
	private bool    // see MakePrivateDir
}

// Writer returns a writer for the files of s.
func (s *Store) Writer(stats *objstore.WriteStats) *Writer { return &Writer{store: s, stats: stats} }

// A location is a name in an open directory.
type location struct {
	dir  int
	name string
}

// at calls f with the location of key if w may modify it, and then syncs the parent directory.
func (w *Writer) at(key string, f func(location) error) error {
	return w.locate(key, func(l location) error {
		if err := cmp.Or(w.tenant.checkModify(l), w.checkPrivate(l.dir)); err != nil {
			return err
		}
		if err := f(l); err != nil {
			return err
		}
		return unix.Fsync(l.dir)
	})
}

// locate calls f with the location of key.
func (w *Writer) locate(key string, f func(location) error) (err error) {
	defer func() {
		if class := classOf(err); class != nil && !errors.Is(err, class) {
			err = fmt.Errorf("%w: %w", class, err)
		}
		if err != nil {
			err = fmt.Errorf("write %q: %w", key, err)
		}
	}()
	key = strings.TrimSuffix(key, "/")
	if err := checkKey(key); err != nil {
		return err
	}
	dir, err := w.store.root.Open(".")
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }()
	for name := range strings.SplitSeq(path.Dir(key), "/") {
		next, err := location{int(dir.Fd()), name}.open(unix.O_DIRECTORY)
		if errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) {
			return fmt.Errorf("%q is a symbolic link or a file: %w", name, objstore.ErrPermission)
		} else if err != nil {
			return err
		}
		_ = dir.Close()
		dir = next
		if err := w.tenant.checkSearch(int(dir.Fd())); err != nil {
			return err
		}
	}
	return f(location{int(dir.Fd()), path.Base(key)})
}

// withFile is like locate, and also opens the file or directory at key for reading.
func (w *Writer) withFile(key string, use func(*os.File, location) error) error {
	return w.locate(key, func(l location) error {
		f, err := l.open(unix.O_RDONLY | unix.O_NONBLOCK)
		if err != nil {
			return err
		}
		defer f.Close()
		return use(f, l)
	})
}

// OpenDir opens a directory, or the root for "", without following symbolic links. The result is not
// limited to the permissions of a tenant. The caller must close it. The error matches
// [objstore.ErrNotExist] if dir is missing, [objstore.ErrPermission] if a parent is a link or may not be
// searched, and [objstore.ErrChanged] if dir is replaced during the call.
func (w *Writer) OpenDir(dir string) (*os.Root, error) {
	if dir == "" {
		return w.store.root.OpenRoot(".")
	}
	var root *os.Root
	err := w.locate(dir, func(l location) error {
		f, err := l.open(unix.O_DIRECTORY)
		if err != nil {
			return err
		}
		defer f.Close()
		root, err = w.store.root.OpenRoot(dir) // this follows links, so it must reach the same directory
		if err != nil {
			return err
		}
		want, wantErr := f.Stat()
		got, gotErr := root.Stat(".")
		if wantErr != nil || gotErr != nil || !os.SameFile(want, got) {
			return errors.Join(objstore.ErrChanged, wantErr, gotErr, root.Close())
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return root, nil
}

// remove deletes a temporary file if it still exists.
func (l location) remove() { _ = unix.Unlinkat(l.dir, l.name, 0) }

func (l location) open(flags int) (*os.File, error) { return l.openWithMode(flags, sharedMode) }

func (l location) openWithMode(flags int, mode uint32) (*os.File, error) {
	fd, err := unix.Openat(l.dir, l.name, flags|unix.O_NOFOLLOW|unix.O_CLOEXEC, mode)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), l.name), nil
}

// lock locks the directory until it is closed, if the file system supports that.
func (l location) lock() { _ = unix.Flock(l.dir, unix.LOCK_EX) }

func (w *Writer) checkVersion(key, want string) error {
	info, err := w.store.root.Lstat(key)
	if err == nil && info.Mode()&fs.ModeSymlink != 0 && !hasVersion(info, want) { // the version may be its target's
		info, err = w.store.stat(key)
		if classOf(err) == objstore.ErrNotExist {
			return objstore.ErrChanged
		}
	}
	if err == nil && !hasVersion(info, want) {
		return objstore.ErrChanged
	}
	return err
}

// replace renames src to dst, whose key must have the version previous. from is the key under which the content was
// stored.
func (w *Writer) replace(src, dst location, from, key, previous string) (err error) {
	if previous == "" {
		// Network file systems lack RENAME_NOREPLACE.
		err = unix.Linkat(src.dir, src.name, dst.dir, dst.name, 0)
		if err == nil {
			err = unix.Fsync(dst.dir)
			if err == nil {
				err = unix.Unlinkat(src.dir, src.name, 0)
			}
		}
	} else {
		dst.lock()
		err = w.checkVersion(key, previous)
		if err == nil {
			err = inheritUploaded(from, src, dst)
		}
		if err == nil {
			err = unix.Renameat(src.dir, src.name, dst.dir, dst.name)
		}
	}
	if errors.Is(err, fs.ErrExist) || errors.Is(err, fs.ErrNotExist) {
		return objstore.ErrChanged
	}
	return err
}

// Put implements [objstore.Writer].
func (w *Writer) Put(
	ctx context.Context, key string, content *io.SectionReader, previous string, saved objstore.Saved,
) (objstore.Info, error) {
	return w.put(ctx, key, newFile{content: content, mode: modeOf(saved), saved: saved}, previous)
}

// A newFile describes a file that is about to be written.
type newFile struct {
	content *io.SectionReader
	// mode bounds the permissions, except for the execute bits of a replaced file and a mode that the program has set.
	mode     uint32
	saved    objstore.Saved
	progress func(int64) // may be nil
}

func (w *Writer) put(ctx context.Context, key string, file newFile, previous string) (info objstore.Info, err error) {
	err = w.at(key, func(dst location) error {
		temp := location{dst.dir, objstore.TempPrefix + rand.Text()}
		defer temp.remove()
		if err := w.create(ctx, temp, dst, file); err != nil {
			return err
		}
		stat, err := w.store.root.Lstat(path.Join(path.Dir(key), temp.name))
		if err != nil {
			return err
		}
		info = w.store.infoOf(key, stat)
		info.FileTime = file.saved.FileTime
		return w.replace(temp, dst, temp.name, key, previous)
	})
	return w.store.restamp(info), err
}

// CheckPut returns an error that matches [objstore.ErrPermission] if permissions forbid a Put of key, or another
// error if it cannot reach the directory.
func (w *Writer) CheckPut(key string) error {
	return w.locate(key, func(l location) error {
		return cmp.Or(w.tenant.checkModify(l), unix.Faccessat(l.dir, ".", unix.W_OK, unix.AT_EACCESS))
	})
}

// create writes and syncs the file temp, which will replace old.
func (w *Writer) create(ctx context.Context, temp, old location, file newFile) error {
	f, err := temp.openWithMode(unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL, file.mode)
	if err != nil {
		return err
	}
	err = w.tenant.adopt(int(f.Fd()), temp.dir)
	if err == nil && file.mode&unix.S_ISVTX != 0 {
		err = markLink(f)
	} else if err == nil {
		err = w.setUp(f, old, file.mode, file.saved.Chosen)
	}
	if err == nil {
		err = w.fill(ctx, f, file)
	}
	return errors.Join(err, f.Close())
}

func (w *Writer) fill(ctx context.Context, f *os.File, file newFile) error {
	content := file.content
	buf := make([]byte, min(copyStepBytes, content.Size()))
	for off := int64(0); off < content.Size(); off += copyStepBytes {
		p := buf[:min(copyStepBytes, content.Size()-off)]
		if n, err := content.ReadAt(p, off); n < len(p) || ctx.Err() != nil {
			return cmp.Or(ctx.Err(), err)
		}
		if err := objstore.WaitFor(ctx, w.Pace, int64(len(p))); err != nil {
			return err
		}
		if _, err := f.Write(p); err != nil {
			return err
		}
		w.stats.Bytes.Add(int64(len(p)))
		if file.progress != nil {
			file.progress(int64(len(p)))
		}
	}
	// Inode numbers are reused and the kernel's timestamps are coarse, so two versions could
	// otherwise get the same ETag.
	now := time.Now()
	accessed := cmp.Or(markOpened(f, file.saved), now)
	times := []unix.Timeval{unix.NsecToTimeval(accessed.UnixNano()), unix.NsecToTimeval(now.UnixNano())}
	err := unix.Futimes(int(f.Fd()), times)
	if file.saved.FileTime != 0 {
		_ = markFileTime(f, file.saved.FileTime) // a refusal must not cost the content
	}
	return errors.Join(err, f.Sync())
}

// Move implements [objstore.Writer].
func (w *Writer) Move(_ context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	err := w.at(from.Key, func(src location) error {
		if previous == "" {
			// The move is a link and an unlink, which would delete a version stored in between.
			// It takes no lock on the destination, so this cannot deadlock.
			src.lock()
		}
		if err := w.checkVersion(from.Key, from.ETag); err != nil {
			return err
		}
		return w.at(to, func(dst location) error { return w.replace(src, dst, from.Key, to, previous) })
	})
	from.Key = to
	return w.store.restamp(from), err
}

// Delete implements [objstore.Writer].
func (w *Writer) Delete(_ context.Context, key, version string, _ objstore.Target) error {
	return ignoreMissing(w.at(key, func(l location) error {
		l.lock()
		if version != "" {
			if err := w.checkVersion(key, version); err != nil {
				return err
			}
		}
		return unix.Unlinkat(l.dir, l.name, 0)
	}))
}

// MakeDir implements [objstore.Writer]. The parent must exist.
func (w *Writer) MakeDir(_ context.Context, dir string) error {
	return ignoreExisting(w.makeDir(dir, 0o777))
}

// ClaimDir implements [objstore.Namespace].
func (w *Writer) ClaimDir(_ context.Context, dir string, _ objstore.Claim) error {
	return w.makeDir(dir, 0o777)
}

func ignoreExisting(err error) error {
	if errors.Is(err, objstore.ErrChanged) {
		return nil
	}
	return err
}

// MakePrivateDir creates a directory with mode 0700, and returns a writer for its files. It fails like MakeDir. Before
// each change, the writer checks that the directory is still private. It returns [objstore.ErrPermission] if another
// non-root user owns the directory, or if the mode grants access to the group or to others.
func (w *Writer) MakePrivateDir(dir string) (objstore.Writer, error) {
	private := *w
	private.private = true
	return &private, ignoreExisting(w.makeDir(dir, 0o700))
}

// EnsurePrivateDir is like MakePrivateDir, but checks the directory once, and returns no writer.
func (w *Writer) EnsurePrivateDir(dir string) error {
	private := *w
	private.private = true
	if err := ignoreExisting(w.makeDir(dir, 0o700)); err != nil {
		return err
	}
	return w.withFile(dir, func(f *os.File, _ location) error { return private.checkPrivate(int(f.Fd())) })
}

func (w *Writer) checkPrivate(dir int) error {
	if !w.private {
		return nil
	}
	own, err := w.statNewFile(dir) // a file server may map the user of this process
	if err != nil {
		return err
	}
	var st unix.Stat_t
	if err := unix.Fstat(dir, &st); err != nil {
		return err
	}
	if (st.Uid != own.Uid && st.Uid != 0) || st.Mode&0o077 != 0 {
		return fmt.Errorf("%w: the directory must have owner %d and mode 0700: remove it",
			objstore.ErrPermission, own.Uid)
	}
	return nil
}

func (w *Writer) makeDir(dir string, mode uint32) error {
	return w.at(dir, func(l location) error {
		err := unix.Mkdirat(l.dir, l.name, mode)
		if errors.Is(err, unix.EEXIST) {
			return objstore.ErrChanged
		}
		if err != nil {
			return err
		}
		return w.tenant.adoptDir(l)
	})
}

// RemoveDir implements [objstore.Writer]. It also aborts any unfinished uploads in dir.
func (w *Writer) RemoveDir(ctx context.Context, dir string, _ objstore.Target) error {
	return ignoreMissing(w.at(dir, func(l location) error {
		if err := w.AbortUploads(ctx, dir, time.Now()); err != nil {
			return err
		}
		return unix.Unlinkat(l.dir, l.name, unix.AT_REMOVEDIR)
	}))
}

// MoveDir implements [objstore.Writer] atomically.
func (w *Writer) MoveDir(ctx context.Context, from, to string, _ objstore.Guard) (moved []objstore.Moved, err error) {
	err = w.walk(ctx, from, func(key string, stat fs.FileInfo) error {
		if objstore.IsTransient(key) {
			return w.Delete(ctx, key, "", objstore.AnyObject)
		}
		newKey := to + strings.TrimPrefix(key, from)
		moved = append(moved, objstore.Moved{From: w.store.infoOf(key, stat), To: w.store.infoOf(newKey, stat)})
		return nil
	})
	if err != nil {
		return nil, err
	}
	return moved, w.at(from, func(src location) error {
		return w.at(to, func(dst location) error { return unix.Renameat(src.dir, src.name, dst.dir, dst.name) })
	})
}

// ClearArrival implements [objstore.Namespace]. An atomic rename leaves nothing behind.
func (w *Writer) ClearArrival(context.Context, string, objstore.Guard) error { return nil }

// AbortUploads implements [objstore.Writer].
func (w *Writer) AbortUploads(ctx context.Context, dir string, before time.Time) error {
	return w.walk(ctx, dir, func(key string, stat fs.FileInfo) error {
		if !strings.HasPrefix(stat.Name(), objstore.TempPrefix) || !stat.ModTime().Before(before) {
			return nil
		}
		err := w.Delete(ctx, key, "", objstore.AnyObject)
		if w.tenant != nil && errors.Is(err, objstore.ErrPermission) {
			return nil // another user's upload
		}
		return err
	})
}

// walk visits the regular files under dir.
func (w *Writer) walk(ctx context.Context, dir string, visit func(key string, stat fs.FileInfo) error) error {
	return fs.WalkDir(w.store.root.FS(), path.Clean(dir), func(key string, e fs.DirEntry, err error) error {
		err = cmp.Or(ctx.Err(), err)
		if err != nil || !e.Type().IsRegular() {
			return ignoreMissing(err)
		}
		stat, err := e.Info()
		if err != nil {
			return ignoreMissing(err)
		}
		return visit(key, stat)
	})
}
