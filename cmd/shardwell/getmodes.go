package main

import (
	"errors"
	"io/fs"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

// The modes of copies, before the umask.
const (
	copyFileMode fs.FileMode = 0o644
	copyDirMode  fs.FileMode = 0o755
	ownerOnly    fs.FileMode = 0o700
)

// sourceTimeout bounds the wait for a directory origin that hangs, while the cache still has its files.
const sourceTimeout = 10 * time.Second

// sourceModes keeps the copies of a directory origin as private as their sources. The zero value is ready to use.
type sourceModes struct{ isHung atomic.Bool }

// limit returns mode less what the file or directory uri withholds from others. version may be empty. If the
// permissions of that version are unknown, the result is private.
func (s *sourceModes) limit(mode fs.FileMode, uri, version string) fs.FileMode {
	name, isLocal := strings.CutPrefix(uri, "file://")
	if !isLocal {
		return mode
	}
	if s.isHung.Load() {
		return mode & ownerOnly
	}
	result := make(chan fs.FileMode, 1)
	go func() { result <- mode &^ withheldBy(name, version) }()
	select {
	case limited := <-result:
		return limited
	case <-time.After(sourceTimeout):
		s.isHung.Store(true)
		return mode & ownerOnly
	}
}

// withheldBy returns the permissions that a copy of a local file or directory must lack.
func withheldBy(name, version string) fs.FileMode {
	const all = fs.ModePerm &^ ownerOnly
	files := dir.Inspector("/")
	status, err := files.Status(name, version)
	if err != nil {
		return all
	}
	withheld := fs.FileMode(objstore.WithheldByDir(status.PlainMode())) // the copy of a file is never executable
	if !status.IsLink {
		return withheld
	}
	// The copy of a link has the target's content, but not the directories that protect it.
	target, targetErr := filepath.EvalSymlinks(name)
	here, hereErr := filepath.EvalSymlinks(filepath.Dir(name))
	if targetErr != nil || hereErr != nil {
		return all
	}
	for above := filepath.Dir(target); above != "/" && !strings.HasPrefix(here+"/", above+"/"); {
		status, err := files.Status(above, "")
		if err != nil || status.PlainMode()&0o011 != 0o011 {
			return all
		}
		above = filepath.Dir(above)
	}
	return withheld
}

// makeDirs creates the directory name of a copy of uri, and those above it.
func (g *getter) makeDirs(uri, name string) error {
	if !strings.HasPrefix(uri, "file://") {
		return g.root.MkdirAll(name, copyDirMode)
	}
	if info, err := g.root.Stat(name); err == nil && info.IsDir() {
		return nil
	}
	if name != "." {
		if err := g.makeDirs(uri, path.Dir(name)); err != nil {
			return err
		}
	}
	err := g.root.Mkdir(name, g.modes.limit(copyDirMode, objectURI(uri, name), ""))
	if errors.Is(err, fs.ErrExist) { // another file of the directory is being copied
		return g.root.MkdirAll(name, ownerOnly)
	}
	return err
}

// limitMode makes the empty file of a download private if the version that is about to be copied is.
func (i *download) limitMode(uri, version string) error {
	info, err := i.Stat()
	if err != nil {
		return err
	}
	if mode := i.g.modes.limit(info.Mode(), uri, version); mode != info.Mode() {
		return i.Chmod(mode)
	}
	return nil
}
