package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
)

// fakeSource maps keys to contents. Reading the content "broken" fails halfway.
type fakeSource map[string]string

func (s fakeSource) List(_ context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
	prefix := strings.TrimPrefix(req.URI, "s3://b/")
	seen := map[string]bool{}
	for key, data := range s {
		rest, ok := strings.CutPrefix(key, prefix)
		if !ok {
			continue
		}
		e := objects.Entry{Name: rest, Size: int64(len(data))}
		if dir, _, deeper := strings.Cut(rest, "/"); deeper {
			e = objects.Entry{Name: dir + "/"}
		}
		isOwnMarker := rest == ""
		if !seen[e.Name] && !isOwnMarker {
			if err := yield(e); err != nil {
				return err
			}
		}
		seen[e.Name] = true
	}
	if len(seen) == 0 {
		return objstore.ErrNotExist
	}
	return nil
}

func (s fakeSource) Read(_ context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error {
	key := strings.TrimPrefix(req.URI, "s3://b/")
	if req.Name != "" {
		key = strings.TrimSuffix(key, "/") + "/" + req.Name
	}
	data, ok := s[strings.TrimPrefix(key, "/")]
	if !ok {
		return objstore.ErrNotExist
	}
	if err := begin(objects.Entry{Size: int64(len(data))}); err != nil {
		return err
	}
	half := len(data) / 2
	if err := write([]byte(data[:half])); err != nil {
		return err
	}
	if data == "broken" {
		return objstore.ErrChanged
	}
	return write([]byte(data[half:]))
}

// SEMANTICS G1: `shardwell get` gives a downloaded file its final name only after writing and verifying all bytes of
// one version.
func TestGetRenamesOnlyCompleteFiles(t *testing.T) {
	s := fakeSource{"d/a": "alpha", "d/sub/deep/b": "beta", "d/bad": "broken", "d/../out": "no", "e": "other"}
	dir := filepath.Join(t.TempDir(), "new", "dir")
	var stderr bytes.Buffer
	err := (&getter{from: s, s: streams{err: &stderr}}).all(t.Context(), "s3://b/d", dir)
	if !errors.As(err, new(partialError)) || !strings.Contains(err.Error(), "bad: ") || !strings.Contains(err.Error(), "../: has a part that is . or ..") {
		t.Errorf("error = %v", err)
	}
	found := map[string]string{}
	_ = filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error {
		if err == nil && !d.IsDir() {
			data, _ := os.ReadFile(path)
			rel, _ := filepath.Rel(dir, path)
			found[rel] = string(data)
		}
		return err
	})
	if len(found) != 2 || found["a"] != "alpha" || found["sub/deep/b"] != "beta" {
		t.Errorf("the directory has %q", found)
	}
	one := t.TempDir()
	if err := (&getter{from: s, s: streams{err: &stderr}}).all(t.Context(), "s3://b/e", one); err != nil {
		t.Error(err)
	}
	if data, _ := os.ReadFile(filepath.Join(one, "e")); string(data) != "other" {
		t.Errorf("single object content = %q", data)
	}
}

func TestGetDoesNotWriteThroughAnEarlierLink(t *testing.T) {
	dir := t.TempDir()
	if err := errors.Join(os.Mkdir(dir+"/step", 0o755), os.Symlink("step", dir+"/last")); err != nil {
		t.Fatal(err)
	}
	g := &getter{from: fakeSource{"d/last/model": "new"}, s: streams{err: io.Discard}}
	if err := g.all(t.Context(), "s3://b/d", dir); !strings.Contains(fmt.Sprint(err), "remove the link") {
		t.Errorf("error = %v", err)
	}
	if entries, _ := os.ReadDir(dir + "/step"); len(entries) > 0 {
		t.Errorf("the link's target has %v", entries)
	}
}

func TestGetSkipsOnlyEmptyDirectoryMarkers(t *testing.T) {
	for _, marker := range []string{"", "data"} {
		s := fakeSource{"d/sub": marker, "d/sub/deep": "", "d/sub/deep/a": "alpha"}
		g := &getter{from: s, s: streams{err: io.Discard}}
		err := g.all(t.Context(), "s3://b/d", t.TempDir())
		if (err == nil) != (marker == "") || g.files.Load() != 1 {
			t.Errorf("with the marker %q: %d files, %v", marker, g.files.Load(), err)
		}
	}
}

// A slowSource takes a second for each request, and lists every file with the given size.
type slowSource struct {
	fakeSource
	size int64
}

func (s slowSource) List(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
	time.Sleep(time.Second)
	return s.fakeSource.List(ctx, req, func(e objects.Entry) error {
		return yield(objects.Entry{Name: e.Name, Size: s.size})
	})
}

func (s slowSource) Read(ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error {
	time.Sleep(time.Second)
	return s.fakeSource.Read(ctx, req, begin, write)
}

// The suffix of an incomplete file does not fit after these names.
func TestGetCopiesLongNames(t *testing.T) {
	long := "sub/" + strings.Repeat("n", 254)
	s := fakeSource{"d/" + long + "a": "a", "d/" + long + "b": "b"}
	dir := t.TempDir()
	if err := (&getter{from: s, s: streams{err: io.Discard}}).all(t.Context(), "s3://b/d", dir); err != nil {
		t.Fatal(err)
	}
	for _, last := range []string{"a", "b"} {
		if data, err := os.ReadFile(filepath.Join(dir, long+last)); string(data) != last {
			t.Errorf("the file that ends in %s has %q: %v", last, data, err)
		}
	}
}

func TestGetBoundsBytesInFlight(t *testing.T) {
	const files, levels = 2 * maxGetFiles, 2
	s := fakeSource{}
	for i := range files {
		s[fmt.Sprint("d/", i%20, "/", i)] = "x"
	}
	for size, parallel := range map[int64]int{1: maxGetFiles, maxGetBytes / 16: 16, 1 << 40: 2} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			err := (&getter{from: slowSource{s, size}, s: streams{err: io.Discard}}).all(t.Context(), "s3://b/d", t.TempDir())
			want := time.Duration(levels+files/parallel) * time.Second
			if took := time.Since(start); err != nil || took != want {
				t.Errorf("files of %d bytes took %v, want %v: %v", size, took, want, err)
			}
		})
	}
}

// hookedSource calls f before each write.
type hookedSource struct {
	fakeSource
	f func()
}

func (d hookedSource) Read(ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error {
	return d.fakeSource.Read(ctx, req, begin, func(p []byte) error {
		d.f()
		return write(p)
	})
}

func TestConcurrentGetsDoNotInterleave(t *testing.T) {
	s := fakeSource{"d/a": "alpha", "d/b.shardwell-part": "part"}
	dir := t.TempDir()
	get := func(from source) error {
		return (&getter{from: from, s: streams{err: new(bytes.Buffer)}}).all(t.Context(), "s3://b/d", dir)
	}
	if err := os.WriteFile(filepath.Join(dir, "a"+tree.PartSuffix), []byte("stale partial file"), 0o644); err != nil {
		t.Fatal(err)
	}
	err := get(hookedSource{s, func() {
		if err := get(s); !errors.Is(err, errCopyInProgress) {
			t.Errorf("the second one error = %v", err)
		}
	}})
	if err == nil || !strings.Contains(err.Error(), "b.shardwell-part: ends in ") {
		t.Errorf("error = %v", err)
	}
	if data, _ := os.ReadFile(filepath.Join(dir, "a")); string(data) != "alpha" {
		t.Errorf("the file is %q", data)
	}
	if left, _ := filepath.Glob(filepath.Join(dir, "*"+tree.PartSuffix)); len(left) > 0 {
		t.Errorf("%q are left", left)
	}
}

// restarting simulates a node that crashes during the first attempt of each request and returns 20
// s later.
type restarting struct {
	fakeSource
	mu    sync.Mutex
	until time.Time
	begun map[string]bool
}

// state reports whether the node is down, and otherwise whether this request must crash it.
func (r *restarting) state(what string) (away, now bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Now().Before(r.until) {
		return true, false
	}
	now = !r.begun[what]
	r.begun[what] = true
	return false, now
}

func (r *restarting) die() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.until = time.Now().Add(20 * time.Second)
	return control.ErrNoNode
}

func (r *restarting) List(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
	away, now := r.state(req.URI)
	if away {
		return control.ErrNoNode
	}
	return r.fakeSource.List(ctx, req, func(e objects.Entry) error {
		if err := yield(e); err != nil || !now {
			return err
		}
		return r.die()
	})
}

func (r *restarting) Read(ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error {
	away, now := r.state(req.URI + req.Name)
	if away {
		return control.ErrNoNode
	}
	return r.fakeSource.Read(ctx, req, begin, func(p []byte) error {
		if err := write(p); err != nil || !now {
			return err
		}
		return r.die()
	})
}

func TestGetWaitsForTheNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := streams{err: io.Discard}
		node := &restarting{fakeSource: fakeSource{"d/a": "alpha", "d/b": "beta", "d/c/d": "delta"}, begun: map[string]bool{}}
		dir := t.TempDir()
		g := &getter{from: &reconnectingSource{source: node, s: s}, s: s}
		if err := g.all(t.Context(), "s3://b/d", dir); err != nil {
			t.Fatal(err)
		}
		for name, want := range map[string]string{"a": "alpha", "b": "beta", "c/d": "delta"} {
			if data, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(data) != want {
				t.Errorf("%s is %q, %v", name, data, err)
			}
		}
		if g.files.Load() != 3 || g.bytes.Load() != 14 || g.total.Load() != 14 {
			t.Errorf("%d files, %d of %d bytes", g.files.Load(), g.bytes.Load(), g.total.Load())
		}
		node.until = time.Now().Add(time.Hour)
		began := time.Now()
		err := g.all(t.Context(), "s3://b/d", dir)
		if took := time.Since(began); !errors.Is(err, control.ErrNoNode) || took < 120*time.Second || took > 122*time.Second {
			t.Errorf("ended after %v with %v", took, err)
		}
	})
}

// huge reports an impossible size for the object named "huge".
type huge struct{ fakeSource }

func (h huge) Read(ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error {
	return h.fakeSource.Read(ctx, req, func(e objects.Entry) error {
		if req.Name == "huge" {
			e.Size = 1 << 60
		}
		return begin(e)
	}, write)
}

func TestGetSkipsFilesLargerThanFreeSpace(t *testing.T) {
	g := &getter{from: huge{fakeSource{"d/a": "alpha", "d/huge": "much"}}, s: streams{err: new(bytes.Buffer)}}
	err := g.all(t.Context(), "s3://b/d", t.TempDir())
	if !errors.As(err, new(partialError)) || !strings.HasPrefix(err.Error(), "huge: needs 1.0 EiB, but the free space is ") {
		t.Errorf("error = %v", err)
	}
	if g.files.Load() != 1 || g.bytes.Load() != 5 || g.space.reserved != 0 {
		t.Errorf("%d files, %d bytes, %d expected", g.files.Load(), g.bytes.Load(), g.space.reserved)
	}
}
