package archive

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

const (
	// namesPerRead is the number of names that are requested from the kernel at once.
	namesPerRead = 1024
	// A pass holds each name in up to copiesPerName maps and slices, at about entryBytes for each.
	copiesPerName = 6
	entryBytes    = 100
	// maxHeldFiles bounds the files that all passes of a node keep open.
	maxHeldFiles = 4096
	// openFlags let the open succeed at once if a file has become a FIFO.
	openFlags = os.O_RDONLY | syscall.O_NONBLOCK
)

// A file is one version of a regular file or of a symbolic link.
type file struct {
	name    string // relative to the mounted directory
	size    int64
	modTime int64 // in Unix nanoseconds
	inode   uint64
	isLink  bool // a real one, whose size is then that of its object
}

func fileOf(name string, info fs.FileInfo) file {
	inode := info.Sys().(*syscall.Stat_t).Ino
	f := file{name: name, size: info.Size(), modTime: info.ModTime().UnixNano(), inode: inode}
	if info.Mode()&fs.ModeSymlink != 0 {
		f.size = objstore.LinkBytes
		f.isLink = true
	}
	return f
}

// unnamed returns what identifies f after a rename.
func (f file) unnamed() file {
	f.name = ""
	return f
}

// stamp returns the modification time that the archive records for f. The seconds are those of the file. The fraction
// is a hash of its inode and time, which tells versions apart on Lustre, where times have only seconds.
func (f file) stamp() time.Time {
	hash := fnv.New64a()
	_, _ = fmt.Fprint(hash, f.inode, f.modTime) // cannot fail
	return time.Unix(f.modTime/int64(time.Second), int64(hash.Sum64()%uint64(time.Second)))
}

// ignoreMissing returns nil if err says that a path does not exist.
func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return nil
	}
	return err
}

// forEachName calls visit for the entries of dir until it returns an error.
func forEachName(root *os.Root, dir string, visit func(name string) error) error {
	f, err := root.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	for {
		names, err := f.Readdirnames(namesPerRead)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		for _, name := range names {
			if err := visit(name); err != nil {
				return err
			}
		}
	}
}

var errTooManyFiles = errors.New("the directory has too many files for its tenant's share of --memory")

// scan returns the files of the tree by name, except Shardwell's own. It may miss those that are
// created, renamed or deleted meanwhile.
func (m *mirror) scan(ctx context.Context) (map[string]file, error) {
	start := time.Now()
	files := make(map[string]file)
	var bytes int64
	isReadable, err := m.access.readable()
	if err != nil {
		return nil, err
	}
	for dirs := []string{"."}; len(dirs) > 0; dirs = dirs[1:] {
		err := forEachName(m.tree, dirs[0], func(base string) error {
			if err := ctx.Err(); err != nil || isReserved(base) {
				return err
			}
			name := path.Join(dirs[0], base)
			bytes += copiesPerName * int64(entryBytes+len(name))
			if bytes > m.memory.Used() && !m.memory.Set(bytes) {
				return errTooManyFiles
			}
			info, err := m.tree.Lstat(name)
			switch {
			case err != nil, info.Mode().Type()&^(fs.ModeDir|fs.ModeSymlink) != 0: // a special file has no content
			case !isReadable(name, info) && name == "lost+found": // it belongs to the file system
			case !isReadable(name, info):
				m.omitted = fmt.Sprintf("%q is not archived, because this volume may not read it", name)
			case info.Mode()&fs.ModeSymlink != 0 && info.Size() > objstore.MaxTargetBytes:
				m.omitted = fmt.Sprintf("%q is not archived, because the link's target is too long", name)
			case info.IsDir():
				dirs = append(dirs, name)
			default:
				files[name] = fileOf(name, info)
			}
			return ignoreMissing(err)
		})
		if ignoreMissing(err) != nil {
			return nil, err
		}
	}
	m.memory.Set(bytes)
	m.scanTime = time.Since(start)
	return files, nil
}

// readable returns a test for the files and directories that the archive's owner may read.
func (a *Access) readable() (func(name string, info fs.FileInfo) bool, error) {
	if a.Tenant == "" {
		return func(string, fs.FileInfo) bool { return true }, nil
	}
	view, err := dir.ViewForTenant(a.Dir.Origin)
	return func(name string, info fs.FileInfo) bool { return view.Allows(a.DirPrefix+name, info) }, err
}

func isReserved(base string) bool {
	return strings.HasPrefix(base, objstore.TempPrefix) || strings.HasPrefix(base, objstore.JournalName) ||
		base == writable.UnsavedDir || base == listName
}

// hold keeps files readable until release is called, even if the job prunes them during their upload. It opens those
// that it can, because a hard link advances a file's change time, which invalidates its cached data. The others get
// links in the directory links.
func (m *mirror) hold(files []file) (links string, release func()) {
	m.held = make(map[string]*os.File)
	bySize := slices.SortedFunc(slices.Values(files), func(a, b file) int { return cmp.Compare(b.size, a.size) })
	for _, f := range bySize {
		if f.isLink || m.descriptors == nil || !m.descriptors.TryAcquire(1) {
			continue
		}
		opened, err := m.tree.OpenFile(f.name, openFlags, 0)
		if err == nil && dir.KeepsDeletedFiles(opened) {
			m.held[f.name] = opened
			continue
		}
		_ = opened.Close() // it may be nil
		m.descriptors.Release(1)
	}
	links = m.link(slices.DeleteFunc(bySize, func(f file) bool { return f.isLink || m.held[f.name] != nil }))
	return links, func() {
		for _, opened := range m.held {
			_ = opened.Close() // its copy may have closed it
			m.descriptors.Release(1)
		}
		_ = m.tree.RemoveAll(links) // the next copier tries again
	}
}

// link makes hard links to files in a new directory and returns its path. A file that cannot be linked, as in another
// quota project, is read by name.
func (m *mirror) link(files []file) (links string) {
	links = path.Join(m.access.workDir(), linksPrefix+rand.Text())
	_ = m.tree.MkdirAll(links, 0o700)
	to, err := m.tree.OpenFile(links, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return links
	}
	defer to.Close()
	var st unix.Stat_t
	err = unix.Fstat(int(to.Fd()), &st)
	if err != nil || int(st.Uid) != os.Geteuid() || st.Mode&0o077 != 0 {
		return links // a writer has replaced the directory, and could read the files of private directories there
	}
	for _, f := range files {
		from, err := m.tree.OpenFile(path.Dir(f.name), os.O_RDONLY|syscall.O_DIRECTORY, 0)
		if err == nil {
			_ = unix.Linkat(int(from.Fd()), path.Base(f.name), int(to.Fd()), digest(f.name), 0)
			_ = from.Close()
		}
	}
	return links
}

// errRewritten reports that a program is changing a file in place, which a mount never does.
var errRewritten = errors.New("the file is being written")

// A content reads one version of a file.
type content struct {
	*os.File
	version file
}

// open returns the content of f, which the caller must close.
func (m *mirror) open(f file, links string) (content, error) {
	if held := m.held[f.name]; held != nil {
		return content{held, f}, nil
	}
	opened, err := m.tree.OpenFile(path.Join(links, digest(f.name)), openFlags, 0)
	if err != nil {
		opened, err = m.tree.OpenFile(f.name, openFlags, 0)
	}
	return content{opened, f}, err
}

// check returns an error unless the open file has the expected version.
func (c content) check() error {
	info, err := c.Stat()
	if err != nil {
		return err
	}
	switch current := fileOf(c.version.name, info); {
	case current.inode != c.version.inode:
		return objstore.ErrChanged
	case current != c.version:
		return fmt.Errorf("%w: %w", objstore.ErrChanged, errRewritten)
	}
	return nil
}

func (c content) ReadAt(p []byte, off int64) (int, error) {
	n, err := c.File.ReadAt(p, off)
	changed := c.check()
	if changed != nil {
		n = 0
	}
	return n, cmp.Or(changed, err)
}
