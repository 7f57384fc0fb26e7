package pinstore

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/objstore/manifest"
)

// A directory stores manifests as files. Every operation has a timeout, and none keeps a file open,
// so that a hung disk cannot block the node.
type directory struct {
	path  string
	guard func(op string, call func() error, late func()) error
	files *budget.Files

	mu      sync.Mutex
	charged map[string]int64 // bytes by file name
}

// charge charges size bytes for a new file.
func (d *directory) charge(ctx context.Context, name string, size int64) error {
	if err := d.files.Charge(ctx, budget.Allocated(size), 1); err != nil {
		return err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.charged[name] = budget.Allocated(size)
	return nil
}

// release undoes the charge for a file, if there is one. d.mu must be held.
func (d *directory) release(name string) {
	if bytes, ok := d.charged[name]; ok {
		d.files.Release(bytes, 1)
		delete(d.charged, name)
	}
}

// chargeExisting charges for the files that an earlier process left.
func (d *directory) chargeExisting() {
	for _, name := range d.list() {
		var info fs.FileInfo
		err := d.do(func() (err error) {
			info, err = os.Stat(filepath.Join(d.path, name))
			return err
		})
		if err != nil {
			return // the disk is failing
		}
		d.mu.Lock()
		d.charged[name] = budget.Allocated(info.Size())
		d.files.Force(d.charged[name], 1)
		d.mu.Unlock()
	}
}

func fileName(r ref) string { return hex.EncodeToString(r.Digest[:]) }

// do runs call. After an error, the caller must not use variables that call writes.
func (d *directory) do(call func() error) error {
	if d.path == "" {
		return fs.ErrNotExist
	}
	result := make(chan error, 1) // a missing file must not count against the disk's health
	access := func() error {
		result <- call()
		return nil
	}
	if err := d.guard("access pin manifests", access, func() {}); err != nil {
		return err
	}
	return <-result
}

func (d *directory) withFile(name string, flag int, use func(*os.File) error) error {
	return d.do(func() error {
		f, err := os.OpenFile(filepath.Join(d.path, name), flag, 0o600)
		if err != nil {
			return err
		}
		return errors.Join(use(f), f.Close())
	})
}

func (d *directory) create() error {
	return d.do(func() error { return os.MkdirAll(d.path, 0o700) })
}

// scratch returns the place for temporary files, which is the system's default without a disk.
func (d *directory) scratch() manifest.Scratch {
	if d.create() != nil {
		return manifest.Scratch{}
	}
	return manifest.Scratch{Dir: d.path, Files: d.files}
}

func (d *directory) read(r ref, off, n int64) ([]byte, error) {
	data := make([]byte, n)
	if err := d.withFile(fileName(r), os.O_RDONLY, func(f *os.File) error {
		_, err := f.ReadAt(data, off)
		return err
	}); err != nil {
		return nil, err
	}
	return data, nil
}

func (d *directory) has(r ref) bool {
	_, err := d.read(r, r.Size-1, 1)
	return err == nil
}

// write stores a manifest durably: synchronous appends to a temporary file, rename, and fsync of
// the directory and its parent.
func (d *directory) write(ctx context.Context, r ref, source manifest.Source) error {
	if err := d.create(); err != nil {
		return err
	}
	temp := "tmp-" + rand.Text()
	if err := d.charge(ctx, temp, r.Size); err != nil {
		return err
	}
	defer d.remove(temp)
	err := copyVerified(ctx, r, source, func(data []byte) error {
		return d.withFile(temp, os.O_WRONLY|os.O_CREATE|os.O_APPEND|os.O_SYNC, func(f *os.File) error {
			_, err := f.Write(data)
			return err
		})
	})
	if err != nil {
		return err
	}
	if err := d.do(
		func() error { return os.Rename(filepath.Join(d.path, temp), filepath.Join(d.path, fileName(r))) },
	); err != nil {
		return err
	}
	d.mu.Lock()
	d.release(fileName(r)) // a truncated copy
	d.charged[fileName(r)] = d.charged[temp]
	delete(d.charged, temp)
	d.mu.Unlock()
	return errors.Join(d.withFile(".", os.O_RDONLY, (*os.File).Sync), d.withFile("..", os.O_RDONLY, (*os.File).Sync))
}

// verify returns [manifest.ErrCorrupt] if the stored file does not match its digest.
func (d *directory) verify(ctx context.Context, r ref) error {
	return copyVerified(ctx, r, func(ctx context.Context, p []byte, off int64) error {
		data, err := d.read(r, off, int64(len(p)))
		copy(p, data)
		return errors.Join(err, ctx.Err())
	}, func([]byte) error { return nil })
}

func copyVerified(ctx context.Context, r ref, source manifest.Source, write func([]byte) error) error {
	hash := sha256.New()
	buf := make([]byte, min(r.Size, maxReadBytes))
	for off := int64(0); off < r.Size; off += maxReadBytes {
		data := buf[:min(r.Size-off, maxReadBytes)]
		if err := source(ctx, data, off); err != nil {
			return err
		}
		hash.Write(data)
		if err := write(data); err != nil {
			return err
		}
	}
	if [sha256.Size]byte(hash.Sum(nil)) != r.Digest {
		return manifest.ErrCorrupt
	}
	return nil
}

func (d *directory) list() []string {
	var names []string
	if d.withFile(".", os.O_RDONLY, func(f *os.File) (err error) {
		names, err = f.Readdirnames(0)
		return err
	}) != nil {
		return nil
	}
	return names
}

// remove ignores errors, because the next collection retries.
func (d *directory) remove(name string) {
	err := d.do(func() error { return os.Remove(filepath.Join(d.path, name)) })
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.release(name)
	}
}
