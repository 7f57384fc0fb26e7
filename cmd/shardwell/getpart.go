package main

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/tree"
)

var errCopyInProgress = errors.New("another shardwell get is copying it: wait for it or use another directory")

// isInMount reports whether root is known to be in a Shardwell mount.
func isInMount(root *os.Root) bool {
	info, err := root.Stat(".")
	if err != nil {
		return false
	}
	id := info.Sys().(*syscall.Stat_t).Dev
	device := fmt.Sprintf("%d:%d", unix.Major(id), unix.Minor(id))
	mounts, _ := fuse.Mounts()
	return slices.ContainsFunc(mounts, func(m fuse.MountEntry) bool { return m.Ours() && m.Device == device })
}

// createPart creates the temporary file for the file to, and returns it with its name. It never opens a file that
// another user has created.
//
// The name normally follows from to, so that the next command frees the space of one that was killed. That takes O_EXCL
// and a lock, each of which costs a mount several requests. In a mount, the name is therefore random.
func (g *getter) createPart(to string, mode fs.FileMode) (f *os.File, part string, err error) {
	dir, base := path.Split(to)
	if g.isInMount {
		part = dir + rand.Text() + tree.PartSuffix
		f, err = g.root.OpenFile(part, os.O_CREATE|os.O_WRONLY, mode)
		return f, part, err
	}
	part = to + tree.PartSuffix
	if len(base+tree.PartSuffix) > tree.MaxNameBytes {
		part = fmt.Sprintf("%s%x%s", dir, sha256.Sum256([]byte(base)), tree.PartSuffix)
	}
	for {
		f, err = openLocked(g.root, part, os.O_CREATE|os.O_EXCL, mode)
		if errors.Is(err, fs.ErrExist) {
			err = removeAbandoned(g.root, part)
		}
		if f != nil || err != nil {
			return f, part, err
		}
	}
}

// removeAbandoned removes the temporary file part, unless a command is writing it.
func removeAbandoned(root *os.Root, part string) error {
	info, err := root.Lstat(part)
	if err == nil && info.Mode().IsRegular() {
		var f *os.File
		f, err = openLocked(root, part, syscall.O_NONBLOCK, 0)
		if f != nil {
			err = errors.Join(root.Remove(part), f.Close())
		}
	} else if err == nil {
		err = root.Remove(part)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// openLocked opens name for writing and locks it, if the file system supports locks. It returns neither a file nor an
// error if another command has renamed or removed the file in between.
func openLocked(root *os.Root, name string, flags int, mode fs.FileMode) (*os.File, error) {
	f, err := root.OpenFile(name, os.O_WRONLY|flags, mode)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); errors.Is(err, unix.EWOULDBLOCK) {
		_ = f.Close()
		return nil, errCopyInProgress
	}
	opened, openedErr := f.Stat()
	there, thereErr := root.Lstat(name)
	if openedErr != nil || thereErr != nil || !os.SameFile(opened, there) {
		return nil, errors.Join(openedErr, f.Close())
	}
	return f, nil
}
