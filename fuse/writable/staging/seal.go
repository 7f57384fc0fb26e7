package staging

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
)

var errSealed = errors.New("the node is being drained, and accepts no further files")

// Seal makes all later calls of [File.Persist] fail. It returns an error if any disk still holds a persistent file,
// even one from another process, or if a disk cannot be checked.
func (a *Area) Seal() error {
	a.sealed.Store(true)
	return a.Walk(openDirName, func(path string, _ fs.FileInfo) error {
		return fmt.Errorf("%s has changes that a writable mount has not stored", path)
	})
}

// Unseal undoes [Area.Seal].
func (a *Area) Unseal() { a.sealed.Store(false) }

// CheckReadable returns an error if it cannot read one of the directories that hold persistent or unsaved files.
func (a *Area) CheckReadable() error {
	skip := func(string, fs.FileInfo) error { return nil }
	return cmp.Or(a.Walk(openDirName, skip), a.Walk(unsavedDirName, skip))
}

// Walk calls visit for the files under a subdirectory of each disk. It returns the first error of visit or of the
// file system. A file or directory that does not exist is no error.
func (a *Area) Walk(subdir string, visit func(path string, info fs.FileInfo) error) error {
	if a.Dir == "" {
		return nil
	}
	for _, disk := range a.Disks() {
		err := filepath.Walk(filepath.Join(disk.Dir, subdir), func(path string, info fs.FileInfo, err error) error {
			switch {
			case errors.Is(err, fs.ErrNotExist):
				return nil
			case err != nil || info.IsDir():
				return err
			}
			return visit(path, info)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
