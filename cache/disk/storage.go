package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// storage implements the directory's on-disk naming and formats. It knows nothing about open
// objects, space accounting or eviction.
type storage struct {
	fs        FS
	root      string
	geometry  chunk.Geometry
	log       *slog.Logger
	onEmptied func() // called after the directory was found emptied by another process
}

// path returns the full path of a file in the cache directory.
func (s *storage) path(name ...string) string {
	return filepath.Join(append([]string{s.root}, name...)...)
}

func (s *storage) dataPath(id chunk.ObjectID) string {
	return s.path(subdir(id), id.String()+dataSuffix)
}

func (s *storage) metaPath(id chunk.ObjectID) string {
	return s.path(subdir(id), id.String()+metaSuffix)
}

// createFile creates an empty file and, if needed, its parent. An existing file is unlinked rather
// than truncated because it may still be mapped.
func (s *storage) createFile(name string, mode fs.FileMode) (FSFile, error) {
	const flags = os.O_RDWR | os.O_CREATE | os.O_EXCL
	file, err := s.fs.OpenFile(name, flags, mode)
	switch {
	case err == nil:
		return file, nil
	case errors.Is(err, fs.ErrExist):
		err = s.clearName(name)
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENOTDIR):
		err = s.makeFolder(filepath.Dir(name))
	}
	if err != nil {
		return nil, err
	}
	return s.fs.OpenFile(name, flags, mode)
}

// makeFolder ensures that name is a directory, quarantining anything else with that name.
func (s *storage) makeFolder(name string) error {
	err := s.fs.Mkdir(name, 0o700)
	if errors.Is(err, fs.ErrNotExist) {
		err = s.recreate()
		if err == nil {
			err = s.fs.Mkdir(name, 0o700)
		}
	}
	if !errors.Is(err, fs.ErrExist) {
		return err
	}
	dir, err := s.fs.OpenFile(name, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err == nil {
		return dir.Close()
	}
	if !errors.Is(err, unix.ENOTDIR) {
		return err
	}
	s.log.Warn("quarantining unexpected file", "name", name)
	if err := s.fs.Rename(name, s.path(quarantineName, filepath.Base(name))); err != nil {
		return err
	}
	return s.fs.Mkdir(name, 0o700)
}

// recreate restores the top-level subdirectories after the cache was emptied externally.
func (s *storage) recreate() error {
	s.log.Warn("the cache directory was emptied while in use", "dir", s.root)
	for _, name := range [...]string{quarantineName, objectsName} {
		if err := s.fs.Mkdir(s.path(name), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	s.onEmptied()
	return nil
}

// clearName unlinks name, or quarantines it if it is a directory.
func (s *storage) clearName(name string) error {
	err := s.fs.Remove(name)
	if errors.Is(err, unix.EISDIR) {
		err = s.fs.Rename(name, s.path(quarantineName, filepath.Base(name)))
	}
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

// inOneCall runs a few file system calls under one timeout. Handing each call to a goroutine of its own takes
// longer than the calls themselves, and would limit the rate of eviction.
func inOneCall[T any](s *storage, op string, calls func(*storage) (T, error)) (T, error) {
	timeouts, ok := s.fs.(*timeoutFS)
	if !ok {
		return calls(s)
	}
	direct := *s
	direct.fs = timeouts.fs
	return callWithResult(timeouts, op, func() (T, error) { return calls(&direct) })
}

// An objectStat describes the files of an object. A file that is absent has a zero FileStat.
type objectStat struct {
	meta, data FileStat

	// Set by describe, unless the sidecar is damaged.
	object chunk.Object
	mark   evict.Mark
}

func (o objectStat) used() int64 { return o.meta.Used + o.data.Used }

// stat describes the files of an object. The error concerns the sidecar.
func (s *storage) stat(id chunk.ObjectID) (objectStat, error) {
	return inOneCall(s, "stat", func(s *storage) (objectStat, error) {
		meta, err := s.fs.Stat(s.metaPath(id))
		data, _ := s.fs.Stat(s.dataPath(id)) // an inline object has none
		return objectStat{meta: meta, data: data}, err
	})
}

// usedBy returns an object's allocated size and sidecar mtime, or zeros if it is absent.
func (s *storage) usedBy(id chunk.ObjectID) (used, modTime int64) {
	files, _ := s.stat(id)
	return files.used(), files.meta.ModTime
}

// unlink removes an object's files, sidecar first so that a crash leaves no valid object.
func (s *storage) unlink(id chunk.ObjectID) error {
	_, err := inOneCall(s, "remove", func(s *storage) (none struct{}, _ error) {
		if err := s.clearName(s.metaPath(id)); err != nil {
			return none, err
		}
		return none, s.clearName(s.dataPath(id))
	})
	return err
}

// peek reads a sidecar without opening the object. The result has no open files.
func (s *storage) peek(id chunk.ObjectID) (chunk.Object, *blockFile, error) {
	meta, err := s.fs.OpenFile(s.metaPath(id), os.O_RDONLY, 0)
	if err != nil {
		return chunk.Object{}, nil, err
	}
	defer meta.Close()
	h, err := s.header(meta)
	if err != nil {
		return chunk.Object{}, nil, err
	}
	b := newBlockFile(nil, meta, 0, h.layout, s.geometry.Blocks(h.object.Size))
	b.mode = h.mode
	err = b.readBits(nil)
	b.meta = nil
	return h.object, b, err
}

// A sidecarHeader is what the start of a sidecar and its mode say.
type sidecarHeader struct {
	object chunk.Object
	layout layout
	mode   fs.FileMode
	mark   evict.Mark
}

// header reads and validates a sidecar's header. The result is zero after an error.
func (s *storage) header(meta FSFile) (sidecarHeader, error) {
	st, err := meta.Stat()
	if err != nil {
		return sidecarHeader{}, err
	}
	head := make([]byte, min(maxHeaderBytes, max(0, st.Size)))
	if _, err := meta.ReadAt(head, 0); err != nil && err != io.EOF {
		return sidecarHeader{}, err
	}
	obj, l, _, err := parseHeader(head, s.geometry)
	if err != nil {
		return sidecarHeader{}, err
	}
	if st.Size != l.end {
		return sidecarHeader{}, errSidecar
	}
	return sidecarHeader{obj, l, st.Mode, parseMark(head)}, nil
}

// describe is like stat, and also reads the sidecar's header if it can.
func (s *storage) describe(id chunk.ObjectID) (objectStat, error) {
	return inOneCall(s, "stat", func(s *storage) (objectStat, error) {
		files, err := s.stat(id)
		if files.meta.Size == 0 { // absent, or a special file whose open could block
			return files, err
		}
		if meta, err := s.fs.OpenFile(s.metaPath(id), os.O_RDONLY, 0); err == nil {
			h, _ := s.header(meta)
			meta.Close()
			files.object = h.object
			files.mark = h.mark
		}
		return files, err
	})
}

// entry reads the sidecar of one object.
func (s *storage) entry(id chunk.ObjectID) (Entry, error) {
	obj, b, err := s.peek(id)
	if err != nil {
		return Entry{}, err
	}
	used, modTime := s.usedBy(id)
	return Entry{ID: id, Object: obj, Present: b.present.Load(), Total: b.blocks, Bytes: used,
		Owned: b.mode == modeOwned || b.mode == modeMixed, LastUse: modTime}, nil
}

// eachObject calls visit for each sidecar. An error skips the rest of that subdirectory; the first
// is returned at the end.
func (s *storage) eachObject(ctx context.Context, visit func(chunk.ObjectID) error) error {
	return s.eachPrefix(ctx, func(p int) error {
		return s.eachName(ctx, p, func(_ FSFile, name string) error {
			if id, kind, ok := parseName(name); ok && kind == metaSuffix {
				return visit(id)
			}
			return nil
		})
	})
}

// eachPrefix calls visit for every prefix, even after errors, until ctx is done. It returns the
// first error.
func (s *storage) eachPrefix(ctx context.Context, visit func(p int) error) (first error) {
	for p := range prefixes {
		if err := visit(p); err != nil && first == nil {
			first = err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
	return first
}

// eachName calls visit for every file name in a prefix's subdirectory.
func (s *storage) eachName(ctx context.Context, p int, visit func(dir FSFile, name string) error) error {
	dir, err := s.fs.OpenFile(s.path(objectsName, fmt.Sprintf("%02x", p)), os.O_RDONLY|unix.O_DIRECTORY, 0)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) {
		return nil // no objects with this prefix
	}
	if err != nil {
		return err
	}
	defer dir.Close()
	for {
		names, err := dir.Names(walkNames)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		for _, name := range names {
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := visit(dir, name); err != nil {
				return err
			}
		}
	}
}

// readFile implements [Dir.ReadState].
func (s *storage) readFile(name string, maxBytes int64) ([]byte, error) {
	f, err := s.fs.OpenFile(s.path(name), os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if st.Size > maxBytes {
		return nil, fmt.Errorf("read %s: size %d exceeds the limit of %d bytes", name, st.Size, maxBytes)
	}
	buf := make([]byte, st.Size)
	n, err := f.ReadAt(buf, 0)
	if err != nil && err != io.EOF {
		return nil, err
	}
	return buf[:n], nil
}

// writeFile implements [Dir.WriteState].
func (s *storage) writeFile(name string, data []byte) error {
	temp := s.path(name + tempSuffix)
	f, err := s.fs.OpenFile(temp, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, 0)
	if closeErr := f.Close(); err == nil {
		err = closeErr
	}
	if err == nil {
		err = s.fs.Rename(temp, s.path(name))
	}
	if err != nil {
		_ = s.fs.Remove(temp)
	}
	return err
}

// readSmall returns a text file without its last newline.
func (s *storage) readSmall(name string) (string, error) {
	text, err := s.readFile(name, maxSmallFileBytes)
	return strings.TrimSuffix(string(text), "\n"), err
}

// writeSmall replaces a text file.
func (s *storage) writeSmall(name, text string) error { return s.writeFile(name, []byte(text+"\n")) }

func (s *storage) checkLayout() error {
	want := layoutText(s.geometry)
	switch got, err := s.readSmall(layoutName); {
	case errors.Is(err, fs.ErrNotExist), err == nil && got == "":
		return explain("write layout", s.writeSmall(layoutName, want))
	case err != nil:
		return explain("read layout", err)
	case got != want:
		if _, err := parseLayout(got); err != nil {
			return fmt.Errorf("%w: empty the directory, or use another", err)
		}
		return fmt.Errorf(
			"chunk or block size mismatch (found %q, this node uses %q): empty the directory, or use another", got,
			want)
	}
	return nil
}

// markFaulty wraps disk failures so that they match [ErrFaulty].
func (s *storage) markFaulty(err error) error {
	faults := [...]error{
		unix.EIO, unix.ENXIO, unix.ENODEV, unix.ENODATA, unix.ETIMEDOUT, unix.EUCLEAN, unix.ESTALE, ErrHung,
	}
	for _, fault := range faults {
		if errors.Is(err, fault) {
			return faultyError{err}
		}
	}
	if _, missing := s.fs.Stat(s.path(layoutName)); errors.Is(err, unix.EROFS) && missing == nil {
		return faultyError{err}
	}
	return err
}

func (s *storage) tryDisk() error {
	name := s.path(probeName)
	f, err := s.fs.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	p := make([]byte, probeBytes)
	for i := range p {
		p[i] = byte(i)
	}
	if _, err := f.WriteAt(p, 0); err != nil {
		return err
	}
	clear(p)
	if _, err := f.ReadAt(p, 0); err != nil {
		return err
	}
	if p[probeBytes-1] != 0xff {
		return fmt.Errorf("read %s: data differs from what was written", name)
	}
	return s.fs.Remove(name)
}
