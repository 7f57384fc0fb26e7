package main

import (
	"context"
	"errors"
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
		{"README": "@.aws/credentials"},
		{"README": "@.aws/credentials", ".aws/credentials": "broken"},
		{"README": "@.aws/credentials", ".aws/credentials": "@missing"},
		{"README": "@.aws/credentials", ".aws": "@d", "d/credentials": "data"},
		{"README": "@.aws", ".aws/other": "data"},
		{"README": "@own/credentials"},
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
