package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/maphash"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
)

// maxLinkRounds bounds the work for a chain of links. The kernel follows no longer one.
const maxLinkRounds = 40

// A linker creates the symbolic links of a copy, after its files. The destination may hold the user's own files, so
// even a link that points down, such as README -> .aws/credentials, must lead only to what was copied. All names are
// relative to root.
type linker struct {
	root *os.Root
	seed maphash.Seed // random, so that the author of a dataset cannot choose names that collide

	mu      sync.Mutex          // needed only while files are being copied
	files   map[uint64]struct{} // hashes of the copied names, of which there can be millions
	pending map[string]string   // the target of each link that has not been created

	created    map[string]string // for each new link, the path without links to which it leads
	copiedDirs map[string]bool   // directories that are known to hold only what was copied
}

func newLinker(root *os.Root) *linker {
	return &linker{
		root: root, seed: maphash.MakeSeed(), files: make(map[uint64]struct{}), pending: make(map[string]string),
		created: make(map[string]string), copiedDirs: make(map[string]bool),
	}
}

func (l *linker) addFile(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.files[maphash.String(l.seed, name)] = struct{}{}
}

func (l *linker) addLink(name, target string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.pending[name] = target
}

// createLinks creates the links of a copy of uri, and records a failure for each that it cannot create.
//
// A link may lead through another only once that one exists: if its creation failed, the name would still be the
// user's. So each round tries the remaining links again, until one makes no progress.
func (g *getter) createLinks(ctx context.Context, uri string) error {
	l := g.links
	var failures []error
	for range maxLinkRounds {
		failures = nil
		names := slices.Sorted(maps.Keys(l.pending))
		for _, name := range names {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err := l.create(uri, name); err != nil {
				failures = append(failures, fmt.Errorf("%s: %w", printable.String(name), err))
			}
		}
		if len(failures) == len(names) {
			break
		}
	}
	g.files.Add(int64(len(l.created)))
	for _, err := range failures {
		g.fail(err)
	}
	return nil
}

// create creates a pending link if it leads only to what was copied.
func (l *linker) create(uri, name string) error {
	target := l.pending[name]
	destination, ok := objstore.LinkDestination(name, target)
	if ok {
		destination, ok = l.resolve(destination)
	}
	if !ok || !l.isCopied(destination, name) {
		return refusedLink(tree.DirPrefix(uri)+name, target)
	}
	temp := path.Join(path.Dir(name), rand.Text()+partSuffix)
	if err := l.root.Symlink(target, temp); err != nil {
		return err
	}
	if err := l.root.Rename(temp, name); err != nil {
		return errors.Join(err, l.root.Remove(temp))
	}
	l.created[name] = destination
	delete(l.pending, name)
	return nil
}

// resolve follows the new links in name. It returns false if the path is missing or has any other link.
func (l *linker) resolve(name string) (string, bool) {
	resolved := "."
	for part := range strings.SplitSeq(name, "/") {
		resolved = path.Join(resolved, part)
		if destination, ok := l.created[resolved]; ok {
			resolved = destination
		} else if info, err := l.root.Lstat(resolved); err != nil || info.Mode()&os.ModeSymlink != 0 {
			return "", false
		}
	}
	return resolved, true
}

// isCopied reports whether name is a file or link of this copy, or a directory that holds some and nothing else. It
// ignores an entry called link, which is about to be replaced.
func (l *linker) isCopied(name, link string) bool {
	if l.copiedDirs[name] || l.created[name] != "" {
		return true
	}
	info, err := l.root.Lstat(name)
	if err != nil {
		return false
	}
	if !info.IsDir() {
		_, ok := l.files[maphash.String(l.seed, name)]
		return ok && info.Mode().IsRegular()
	}
	dir, err := l.root.Open(name)
	if err != nil {
		return false
	}
	entries, err := dir.Readdirnames(-1)
	_ = dir.Close() // nothing was written
	if err != nil || len(entries) == 0 {
		return false
	}
	for _, entry := range entries {
		if child := path.Join(name, entry); child != link && !l.isCopied(child, link) {
			return false
		}
	}
	// If the link is inside, the result does not hold for other links, because the replacement may fail.
	l.copiedDirs[name] = name != "." && !strings.HasPrefix(link, name+"/")
	return true
}

// refusedLink explains why the link at uri is not created.
func refusedLink(uri, target string) error {
	destination, ok := objstore.LinkDestinationURI(uri, target)
	if !ok {
		return fmt.Errorf("%v (%q): copy it from a writable mount if you trust it", tree.OutwardLink, target)
	}
	return fmt.Errorf("is a link to %s, which was not copied or holds other files here: "+
		"copy both into an empty directory", printable.String(destination))
}

// explainMissing returns err, unless that is [objstore.ErrNotExist] and the node finds a link in the path of uri.
func (g *getter) explainMissing(ctx context.Context, uri string, err error) error {
	scheme, _, _ := strings.Cut(uri, "://")
	if !errors.Is(err, objstore.ErrNotExist) || objstore.TraitsOf(scheme).Commits {
		return err
	}
	req := objects.ReadRequest{URI: uri, Options: g.requestOptions(), RefuseStale: !g.allowStale}
	cause := g.from.Read(ctx, req, func(objects.Entry) error { return err }, func([]byte) error { return err })
	if errors.Is(cause, objstore.ErrInvalid) {
		return cause
	}
	return err
}
