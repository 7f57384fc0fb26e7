package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A versionedSource is a fakeSource whose versions are the contents. If isDeep is set, it lists whole trees.
type versionedSource struct {
	fakeSource
	isDeep bool
	lists  *atomic.Int64
}

func (s versionedSource) List(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
	s.lists.Add(1)
	prefix := strings.TrimPrefix(req.URI, "s3://b/")
	if !s.isDeep || !req.Deep {
		return s.fakeSource.List(ctx, req, func(e objects.Entry) error {
			e.Version = s.fakeSource[prefix+e.Name]
			return yield(e)
		})
	}
	var errs []error
	for key, data := range s.fakeSource {
		if name, ok := strings.CutPrefix(key, prefix); ok && name != "" {
			errs = append(errs, yield(objects.Entry{Name: name, Size: int64(len(data)), Version: data}))
		}
	}
	return errors.Join(errs...)
}

func (s versionedSource) Read(
	ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error,
) error {
	withVersion := func(e objects.Entry) error {
		e.Version = s.fakeSource[strings.TrimPrefix(objectURI(req.URI, req.Name), "s3://b/")]
		return begin(e)
	}
	return s.fakeSource.Read(ctx, req, withVersion, write)
}

// After any changes to the objects and to the copy, get leaves the current contents. It copies only what has changed.
func TestGetSkipsExactlyTheUnchangedFiles(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	dir := t.TempDir()
	hasXattrs := unix.Setxattr(dir, "user.test", []byte{1}, 0) == nil
	s := versionedSource{fakeSource: make(fakeSource), lists: new(atomic.Int64)}
	content := func() string { return fmt.Sprintf("%08x", rng.Uint32()) } // always of one size
	for i := range 12 {
		s.fakeSource[fmt.Sprintf("d/%d/%d", i%3, i)] = content()
	}
	keys := slices.Sorted(maps.Keys(s.fakeSource))
	pathOf := func(key string) string { return filepath.Join(dir, strings.TrimPrefix(key, "d/")) }
	changes := []func(key string) error{
		func(key string) error {
			s.fakeSource[key] = content()
			return nil
		},
		func(key string) error { return os.Remove(pathOf(key)) },
		func(key string) error { return os.WriteFile(pathOf(key), []byte(content()), 0o644) },
		func(key string) error { // as by cp -p
			before, err := os.Stat(pathOf(key))
			return errors.Join(err, os.WriteFile(pathOf(key), []byte(content()), 0o644),
				os.Chtimes(pathOf(key), before.ModTime(), before.ModTime()))
		},
	}
	changed := len(keys)
	for round := range 12 {
		s.isDeep = round%2 == 0
		g := &getter{from: s, s: streams{err: io.Discard}}
		if err := g.all(t.Context(), "s3://b/d", dir); err != nil {
			t.Fatal(err)
		}
		if copied := g.files.Load(); hasXattrs && copied != int64(changed) {
			t.Errorf("round %d: copied %d files, want %d", round, copied, changed)
		}
		for _, key := range keys {
			if got, err := os.ReadFile(pathOf(key)); string(got) != s.fakeSource[key] {
				t.Errorf("round %d: %s has %q, %v; want %q", round, key, got, err, s.fakeSource[key])
			}
		}
		time.Sleep(20 * time.Millisecond) // two ticks of the clock of file times
		changed = rng.IntN(5)
		for i, index := range rng.Perm(len(keys))[:changed] {
			if err := changes[i](keys[index]); err != nil {
				t.Fatal(err)
			}
		}
	}
	g := &getter{from: s, s: streams{err: io.Discard}}
	for range 2 {
		g.files.Store(0)
		if err := g.all(t.Context(), "s3://b/"+keys[0], filepath.Dir(pathOf(keys[0]))); err != nil {
			t.Fatal(err)
		}
	}
	if hasXattrs && g.files.Load() > 0 {
		t.Error("a single object was copied again")
	}
}

// A listing of the whole tree gives the same files and errors as one of each directory.
func TestGetOfADeepListing(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	parts := []string{"a", "b", "a.b", "", "..", ".shardwell-unsaved"}
	for range 100 {
		objects := fakeSource{"d/file": "data"}
		for range 8 {
			key := "d"
			for range 1 + rng.IntN(3) {
				key += "/" + parts[rng.IntN(len(parts))]
			}
			objects[key] = []string{"", "data"}[rng.IntN(2)]
		}
		var results [2]string
		for i := range results {
			dir := t.TempDir()
			g := &getter{from: versionedSource{objects, i == 1, new(atomic.Int64)}, s: streams{err: io.Discard}}
			err := g.all(t.Context(), "s3://b/d", dir)
			var names []string
			_ = filepath.Walk(dir, func(path string, _ os.FileInfo, err error) error {
				names = append(names, strings.TrimPrefix(path, dir))
				return err
			})
			results[i] = fmt.Sprint(names, g.failed, err == nil)
		}
		if results[0] != results[1] {
			t.Errorf("%q:\nby directory %s\nas a tree    %s", objects, results[0], results[1])
		}
	}
	s := versionedSource{fakeSource{"d/a/b/c": "1", "d/a/d": "2", "d/e/f": "3"}, true, new(atomic.Int64)}
	g := &getter{from: s, s: streams{err: io.Discard}}
	if err := g.all(t.Context(), "s3://b/d", t.TempDir()); err != nil || s.lists.Load() != 1 || g.files.Load() != 3 {
		t.Errorf("%d listings for %d files: %v", s.lists.Load(), g.files.Load(), err)
	}
}

// Where times can miss a change, the checksum decides.
func TestGetComparesContentOnTmpfsAndAfterReboot(t *testing.T) {
	inMemory, err := os.MkdirTemp("/dev/shm", "get") //nolint:usetesting // it must be on tmpfs
	if err != nil {
		inMemory = t.TempDir()
	}
	defer os.RemoveAll(inMemory)
	thisBoot := bootHash
	defer func() { bootHash = thisBoot }()
	s := versionedSource{fakeSource: fakeSource{"d/changed": "AAAA", "d/kept": "CCCC"}, lists: new(atomic.Int64)}
	for dir, change := range map[string]func(*os.File) error{
		inMemory: func(f *os.File) error {
			data, err := unix.Mmap(int(f.Fd()), 0, 4, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
			if err != nil {
				return err
			}
			copy(data, strings.ToLower(string(data))) // reads first
			return unix.Munmap(data)
		},
		t.TempDir(): func(f *os.File) error { // a crash keeps the record, and loses the data
			_, err := f.Write(make([]byte, 4))
			writeRecord(int(f.Fd()), "s3://b/d/changed", objects.Entry{Size: 4, Version: "AAAA"},
				chunk.Checksum([]byte("AAAA")))
			bootHash = func() uint32 { return thisBoot() + 1 }
			return err
		},
	} {
		bootHash = thisBoot
		get := func() int64 {
			g := &getter{from: s, s: streams{err: io.Discard}}
			if err := g.all(t.Context(), "s3://b/d", dir); err != nil {
				t.Fatal(err)
			}
			return g.files.Load()
		}
		get()
		time.Sleep(20 * time.Millisecond) // two ticks of the clock of file times
		f, err := os.OpenFile(dir+"/changed", os.O_RDWR, 0)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(change(f), f.Close()); err != nil {
			t.Fatal(err)
		}
		copied := get()
		hasXattrs := unix.Setxattr(dir, "user.test", []byte{1}, 0) == nil
		if got, err := os.ReadFile(dir + "/changed"); string(got) != "AAAA" || (hasXattrs && copied != 1) {
			t.Errorf("%s has %q, %v, after %d files were copied", dir, got, err, copied)
		}
	}
}
