package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
)

// In a linkSource, the content "@TARGET" stands for a link.
type linkSource struct{ fakeSource }

func (s linkSource) Read(ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error {
	return s.fakeSource.Read(ctx, req, func(e objects.Entry) error {
		_, e.LinkTarget, _ = strings.Cut(s.fakeSource[req.Name], "@")
		return begin(e)
	}, write)
}

func getLinks(t *testing.T, from fakeSource, dir string) error {
	return (&getter{from: linkSource{from}, s: streams{err: io.Discard}}).all(t.Context(), "s3://b/", dir)
}

// writeTree creates the files and links of a linkSource in dir. A directory hides an entry of the same name.
func writeTree(dir string, entries fakeSource) {
	for name := range entries {
		os.MkdirAll(filepath.Dir(dir+"/"+name), 0o755)
	}
	for name, content := range entries {
		if target, ok := strings.CutPrefix(content, "@"); ok {
			os.Symlink(target, dir+"/"+name)
		} else {
			os.WriteFile(dir+"/"+name, []byte(content), 0o644)
		}
	}
}

var blobName = "blobs/" + strings.Repeat("a", 64)
var sharedBlobName = "blobs/aa/" + strings.Repeat("a", 64)

// randomTree uses few names, so that links often meet each other and the entries of another tree.
func randomTree(r *rand.Rand, content string) fakeSource {
	names := []string{"a", "b", "c", "a/a", "a/b", "b/a", "blobs", blobName, blobName + "/a", "a/" + blobName,
		"snapshots", "snapshots/a", "snapshots/a/a", "snapshots/a/b/a", "a/snapshots/a/a", sharedBlobName}
	up := []string{".", "..", "a/..", "../a", "../" + blobName, "../../" + blobName, "../../" + blobName,
		"../../../" + blobName, "a/../../" + blobName, "../../" + sharedBlobName}
	entries := fakeSource{}
	for range 3 + r.IntN(8) {
		choices := []string{content, content, "@" + names[r.IntN(3)], "@" + names[r.IntN(len(names))], "@" + up[r.IntN(len(up))]}
		entries[names[r.IntN(len(names))]] = choices[r.IntN(len(choices))]
	}
	return entries
}

// reachesSecret reports whether the kernel finds the content "secret" at or below name.
func reachesSecret(name string, seen map[string]bool) bool {
	name, err := filepath.EvalSymlinks(name)
	if err != nil || seen[name] {
		return false
	}
	seen[name] = true
	data, _ := os.ReadFile(name)
	entries, _ := os.ReadDir(name)
	return string(data) == "secret" ||
		slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return reachesSecret(name+"/"+e.Name(), seen) })
}

func linksIn(dir string) map[string]string {
	links := make(map[string]string)
	filepath.WalkDir(dir, func(name string, _ fs.DirEntry, _ error) error {
		if target, err := os.Readlink(name); err == nil {
			links[name] = target
		}
		return nil
	})
	return links
}

func TestSafeLinksStayBelowTheirRoot(t *testing.T) {
	outside := t.TempDir()
	writeTree(outside, fakeSource{blobName: "secret", "d/a": "secret", "d/" + sharedBlobName: "secret", "d/" + blobName: "secret"})
	root := outside + "/d/root"
	for seed := range shorttest.Seeds(500) {
		entries := randomTree(rand.New(rand.NewPCG(uint64(seed), 0)), "data")
		maps.DeleteFunc(entries, func(name, content string) bool {
			_, ok := objstore.LinkDestination(name, strings.TrimPrefix(content, "@"))
			return !ok
		})
		writeTree(root, entries)
		if reachesSecret(root, map[string]bool{}) {
			t.Fatalf("seed %d: %v leaves its root", seed, entries)
		}
		os.RemoveAll(root)
	}
}

// Two copies follow each other, because the second could redirect a link of the first.
func TestGetLinksNeverReachOtherFiles(t *testing.T) {
	dir := t.TempDir() + "/home"
	for seed := range shorttest.Seeds(300) {
		r := rand.New(rand.NewPCG(uint64(seed), 0))
		writeTree(dir, randomTree(r, "secret"))
		own := linksIn(dir)
		for round := range 2 {
			getLinks(t, randomTree(r, "data"), dir)
			for name, target := range linksIn(dir) {
				_, err := os.Stat(name)
				if own[name] != target && ((round == 0 && err != nil) || reachesSecret(name, map[string]bool{})) {
					t.Fatalf("seed %d: %s -> %s is dangling or reaches a secret: %v", seed, name, target, err)
				}
			}
		}
		os.RemoveAll(dir)
	}
}

func TestGetReportsLinksToOtherFiles(t *testing.T) {
	for _, from := range []fakeSource{
		{"README": "@.aws/credentials", ".aws/credentials": "broken"},
		{"README": "@.aws/credentials", ".aws": "@d", "d/credentials": "data"},
		{"README": "@.aws", ".aws/other": "data"},
		{"README": "@own/credentials", "own/credentials": "data"},
		{"README": "@own/credentials", "own": "@.aws", ".aws/credentials": "broken"},
		{"README": "@own", "own": "@.aws", ".aws/other": "data"},
		{"README": "@."},
		{"README": "@README"},
	} {
		dir := t.TempDir()
		writeTree(dir, fakeSource{".aws/credentials": "secret", "own": "@.aws"})
		err := getLinks(t, from, dir)
		if !errors.As(err, new(partialError)) || !strings.Contains(err.Error(), "README: is a link to s3://b/") || len(linksIn(dir)) != 1 {
			t.Errorf("%v: got the links %v and the error %v", from, linksIn(dir), err)
		}
	}
}

func TestGetCreatesChainsOfLinks(t *testing.T) {
	from := fakeSource{
		"a": "@b/self/sub/file", "b": "@snapshots/r/", "snapshots/r/self": "@.",
		"snapshots/r/sub/file": "@../../../" + blobName, "blobs": "@z", "z/" + filepath.Base(blobName): "data",
	}
	dir := t.TempDir()
	writeTree(dir, fakeSource{"own": "secret"})
	for range 2 {
		err := getLinks(t, from, dir)
		if data, _ := os.ReadFile(dir + "/a"); err != nil || string(data) != "data" {
			t.Errorf("read %q after the error %v", data, err)
		}
	}
}

func TestGetOfARunThatHasMovedOn(t *testing.T) {
	for _, c := range []struct {
		name         string
		here, origin fakeSource // the origin also has 200/model
		best         string     // the link's target afterwards
		message      string
		fails        bool
	}{
		{name: "gone", origin: fakeSource{"best": "@100"}, message: "warning: skipped best"},
		{name: "gone but for empty directories", origin: fakeSource{"best": "@100", "100/a/b/": ""}, message: "skipped best"},
		{name: "gone behind a link", origin: fakeSource{"best": "@last/model", "last": "@100"}, message: "skipped best"},
		{name: "gone, but the user has it", here: fakeSource{".aws/key": "secret"}, origin: fakeSource{"best": "@.aws/key"}},
		{name: "outdated link", here: fakeSource{"best": "@50", "50/model": "x"}, origin: fakeSource{"best": "@100"}},
		{name: "outdated file", here: fakeSource{"best": "x"}, origin: fakeSource{"best": "@100"},
			message: "remove the outdated DIR/best", fails: true},
		{name: "outdated link in the target", here: fakeSource{"200/l": "@a"}, origin: fakeSource{"best": "@200", "200/l": "@b"}, best: "200"},
		{name: "copied before it went", here: fakeSource{"best": "@100", "100/model": "x"}, origin: fakeSource{"best": "@100"}, best: "100"},
		{name: "correct", here: fakeSource{"best": "@200", "200/cache/a": "x"}, origin: fakeSource{"best": "@200"}, best: "200"},
		{name: "through a correct link", here: fakeSource{"last": "@200", "200/cache/a": "x"},
			origin: fakeSource{"best": "@last/model", "last": "@200"}, best: "last/model"},
		{name: "other file", here: fakeSource{"best": "@100", "200/model.tmp": "x"}, origin: fakeSource{"best": "@200"},
			best: "100", message: "DIR/200/model.tmp is not part", fails: true},
		{name: "other directory", here: fakeSource{"200/cache/a": "x"}, origin: fakeSource{"best": "@200"},
			message: "DIR/200/cache is not part", fails: true},
		{name: "correct link in the target", here: fakeSource{"200/l": "@own", "200/own": "secret"},
			origin: fakeSource{"best": "@200", "200/l": "@own"}, message: "is not part", fails: true},
	} {
		dir := t.TempDir()
		writeTree(dir, c.here)
		c.origin["200/model"] = "data"
		var stderr strings.Builder
		err := (&getter{from: linkSource{c.origin}, s: streams{err: &stderr}}).all(t.Context(), "s3://b/", dir)
		output := strings.ReplaceAll(fmt.Sprint(&stderr, err), dir, "DIR")
		best, _ := os.Readlink(dir + "/best")
		if best != c.best || (err != nil) != c.fails || !strings.Contains(output, c.message) {
			t.Errorf("%s: best -> %q after %s", c.name, best, output)
		}
	}
}

// A cachedSource answers from old metadata, unless a request rules that out. current is nil during an outage.
type cachedSource struct{ old, current fakeSource }

func (s cachedSource) List(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
	if req.Options["consistency"] != "open" || !req.RefuseStale {
		return s.old.List(ctx, req, yield)
	}
	return s.current.List(ctx, req, yield)
}

func (s cachedSource) Read(ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error) error {
	switch {
	case req.Options["consistency"] != "open" || !req.RefuseStale:
		return linkSource{s.old}.Read(ctx, req, begin, write)
	case s.current == nil:
		return objstore.ErrUnavailable
	}
	return linkSource{s.current}.Read(ctx, req, begin, write)
}

func TestGetSkipsNoLinkWithoutConfirmation(t *testing.T) {
	for _, current := range []fakeSource{
		nil,
		{"last": "@100", "100": "data"},
		{"last": "@100", "100/model": "data"},
		{"last": "@100", "100/a/": "", "100/b/c/model": "data"},
		{"last": "@200", "200/model": "data"},
	} {
		g := &getter{from: cachedSource{fakeSource{"last": "@100"}, current}, s: streams{err: io.Discard}, allowStale: true}
		if err := g.all(t.Context(), "s3://b/", t.TempDir()); !errors.As(err, new(partialError)) {
			t.Errorf("with %v at the origin: %v", current, err)
		}
	}
}

// An emptiedSource lists the empty directory 100 for the given URIs.
type emptiedSource struct {
	fakeSource
	uris []string
}

func (s emptiedSource) List(_ context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
	if !slices.Contains(s.uris, req.URI) {
		return objstore.ErrNotExist
	}
	return errors.Join(yield(objects.Entry{Name: "100/"}), yield(objects.Entry{Name: "1000"}))
}

func TestGetTellsAnEmptyDirectoryFromOneThatVanishes(t *testing.T) {
	for vanishes, uris := range map[bool][]string{true: {"s3://b/"}, false: {"s3://b/", "s3://b/100"}} {
		g := &getter{from: emptiedSource{fakeSource{"1000": ""}, uris}, s: streams{err: io.Discard}}
		if err := g.all(t.Context(), "s3://b/", t.TempDir()); (err != nil) != vanishes {
			t.Errorf("vanishes %v: %v", vanishes, err)
		}
	}
}
