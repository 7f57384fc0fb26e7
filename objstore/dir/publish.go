package dir

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/mounttable"
	"github.com/shardwell/shardwell/objstore"
)

// File system types that package unix does not define; see statfs(2).
const (
	gpfsMagic   = 0x47504653
	lustreMagic = 0x0bd00bd0
	zfsMagic    = 0x2fc12fc1
)

// checkCoherent returns an error unless all machines that mount the file system of fd share its
// record locks and see each rename at once. NFS, for example, caches names.
func checkCoherent(fd int) error {
	var st unix.Statfs_t
	if err := unix.Fstatfs(fd, &st); err != nil {
		return err
	}
	switch uint32(st.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.TMPFS_MAGIC,
		unix.OVERLAYFS_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, gpfsMagic, zfsMagic:
		return nil
	case lustreMagic:
		if lustreSharesLocks() {
			return nil
		}
	}
	return fmt.Errorf("file system type %#x is not known to have cluster-wide locks: %w", st.Type,
		errors.ErrUnsupported)
}

// KeepsDeletedFiles reports whether the open file f is known to stay readable if any machine deletes it. On NFS, it
// does not.
func KeepsDeletedFiles(f *os.File) bool { return checkCoherent(int(f.Fd())) == nil }

// lustreSharesLocks reports whether all Lustre mounts are known to have cluster-wide locks.
func lustreSharesLocks() bool {
	mounts, err := mounttable.Read(mounttable.Self)
	for _, m := range mounts {
		isLocal := strings.Contains(m.VFSOptions, "localflock") || strings.Contains(m.VFSOptions, "noflock")
		if m.FSType == "lustre" && isLocal {
			return false
		}
	}
	return err == nil
}

// Load implements [objstore.Register].
func (w *Writer) Load(ctx context.Context, key, known string, limit int64) (data []byte, current string, err error) {
	err = w.withFile(key, func(f *os.File, l location) error {
		stat, err := f.Stat()
		if err != nil {
			return err
		}
		if !stat.Mode().IsRegular() || stat.Size() > limit {
			return fmt.Errorf("%w: not a file of at most %d bytes", objstore.ErrInvalid, limit)
		}
		data, err = objstore.ReadAll(ctx, w.Budget, io.LimitReader(f, stat.Size()), stat.Size(), limit)
		if err != nil {
			return err
		}
		current = contentVersion(data)
		if current == known {
			data = nil
			return nil
		}
		return unix.Fsync(l.dir) // a power cut must not undo a version that a caller has acted on
	})
	return data, current, err
}

// contentVersion identifies content even if inode numbers repeat and timestamps are coarse.
func contentVersion(data []byte) string { return fmt.Sprintf("%.16x", sha256.Sum256(data)) }

// Swap implements [objstore.Register]. It holds an fcntl(2) lock on the old file while it replaces that file. The error
// wraps [errors.ErrUnsupported] unless the file system is known to enforce such locks for all machines. The new file
// has mode 0600, because it may be a journal that names files in private directories.
func (w *Writer) Swap(ctx context.Context, key string, data []byte, previous string) (string, error) {
	return contentVersion(data), w.at(key, func(dst location) error {
		if err := checkCoherent(dst.dir); err != nil {
			return err
		}
		temp := location{dst.dir, objstore.TempPrefix + rand.Text()}
		defer temp.remove()
		content := io.NewSectionReader(bytes.NewReader(data), 0, int64(len(data)))
		if err := w.create(ctx, temp, dst, newFile{content: content, mode: privateMode}); err != nil {
			return err
		}
		if previous == "" {
			return w.replace(temp, dst, temp.name, key, "")
		}
		old, err := dst.lockVersion(previous)
		if err != nil {
			return err
		}
		defer old.Close()
		return unix.Renameat(temp.dir, temp.name, dst.dir, dst.name)
	})
}

// lockVersion locks the file at l until the result is closed. It returns [objstore.ErrChanged] if
// the file does not have the given content version or is being replaced.
func (l location) lockVersion(want string) (_ *os.File, err error) {
	f, err := l.open(unix.O_RDWR | unix.O_NONBLOCK)
	if err != nil {
		return nil, err
	}
	var locked, named unix.Stat_t
	hash := sha256.New()
	err = errors.Join(unix.FcntlFlock(f.Fd(), unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}),
		unix.Fstat(int(f.Fd()), &locked), unix.Fstatat(l.dir, l.name, &named, unix.AT_SYMLINK_NOFOLLOW))
	if err == nil {
		_, err = io.CopyN(hash, f, locked.Size)
	}
	if errors.Is(err, unix.EAGAIN) ||
		(err == nil && (locked.Ino != named.Ino || fmt.Sprintf("%.16x", hash.Sum(nil)) != want)) {
		err = objstore.ErrChanged
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Prepare implements [objstore.Uploader]. It writes a temporary file and returns that file's key as the token. The file
// is created in the deepest existing directory on the path to u.Key, whose permissions then protect it.
func (w *Writer) Prepare(ctx context.Context, u objstore.Upload) (token string, err error) {
	for dir := u.Key; ; {
		dir, _ = path.Split(strings.TrimSuffix(dir, "/"))
		token = dir + objstore.TempPrefix + rand.Text()
		err = w.at(token, func(temp location) error {
			old := temp
			if path.Dir(token) == path.Dir(u.Key) {
				old.name = path.Base(u.Key)
			}
			content := io.NewSectionReader(u.Open(), 0, u.Size)
			err := w.create(ctx, temp, old, newFile{content, modeOf(u.Saved), u.Saved, u.Progress})
			if err != nil {
				temp.remove()
			}
			return err
		})
		if !errors.Is(err, fs.ErrNotExist) || len(dir) <= len(u.TempDir) {
			return token, err
		}
	}
}

// Complete implements [objstore.Uploader].
func (w *Writer) Complete(ctx context.Context, key, token, previous string) (objstore.Info, error) {
	info, err := w.store.Head(ctx, token)
	if err != nil {
		return info, err
	}
	return w.Move(ctx, info, key, previous)
}

// Abort implements [objstore.Uploader].
func (w *Writer) Abort(ctx context.Context, _, token string) error {
	return w.Delete(ctx, token, "", objstore.AnyObject)
}

// Copy implements [objstore.Publisher] with a hard link.
func (w *Writer) Copy(_ context.Context, from objstore.Info, to, previous string) (objstore.Info, error) {
	err := w.locate(from.Key, func(src location) error {
		if err := w.tenant.checkModify(src); err != nil { // the link shares the file
			return err
		}
		return w.at(to, func(dst location) error {
			temp := location{dst.dir, objstore.TempPrefix + rand.Text()}
			if err := unix.Linkat(src.dir, src.name, temp.dir, temp.name, 0); err != nil {
				return err
			}
			defer temp.remove()
			if err := w.checkVersion(from.Key, from.ETag); err != nil {
				return err
			}
			return w.replace(temp, dst, from.Key, to, previous)
		})
	})
	from.Key = to
	return w.store.restamp(from), err
}
