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
	files   map[uint64]struct{} // hashes of the copied names, of which there can be millions; see addParents
	targets map[string]string   // of each link of the copy
	pending map[string]error    // the links that have not been created, and why

	created    map[string]bool // the new links
	copiedDirs map[string]bool // directories that are known to hold only what was copied
}

func newLinker(root *os.Root) *linker {
	return &linker{
		root: root, seed: maphash.MakeSeed(), files: make(map[uint64]struct{}), targets: make(map[string]string),
		pending: make(map[string]error), created: make(map[string]bool), copiedDirs: make(map[string]bool),
	}
}

func (l *linker) addFile(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.files[maphash.String(l.seed, name)] = struct{}{}
	l.addParents(name)
}

func (l *linker) addLink(name, target string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.targets[name] = target
	l.pending[name] = nil
	l.addParents(name)
}

// addParents adds the directories above name to l.files, each with a final slash.
func (l *linker) addParents(name string) {
	for name != "." {
		name = path.Dir(name)
		l.files[maphash.String(l.seed, name+"/")] = struct{}{}
	}
}

func (l *linker) has(name string) bool {
	_, ok := l.files[maphash.String(l.seed, name)]
	return ok
}

// createLinks creates the links of a copy of uri. It records a failure for each that it cannot create, unless the link
// is already there or its target is gone.
func (g *getter) createLinks(ctx context.Context, uri string) error {
	l := g.links
	base := tree.DirPrefix(uri)
	l.createPending(ctx, base)
	g.skipDangling(ctx, base)
	l.createPending(ctx, base) // an outdated link may have been all that was wrong with a directory
	g.files.Add(int64(len(l.created)))
	for _, name := range l.missing() {
		g.fail(fmt.Errorf("%s: %w", printable.String(name), l.pending[name]))
	}
	return ctx.Err()
}

// createPending creates as many of the pending links as it can. base is the URI of the root.
//
// A link may lead through another only once that one exists: if its creation failed, the name would still be the
// user's. So each round tries the remaining links again, until one makes no progress.
func (l *linker) createPending(ctx context.Context, base string) {
	for range maxLinkRounds {
		names := slices.Sorted(maps.Keys(l.pending))
		for _, name := range names {
			if ctx.Err() != nil {
				return
			}
			l.pending[name] = l.create(base, name)
			if l.pending[name] == nil {
				l.created[name] = true
				delete(l.pending, name)
			}
		}
		if len(l.pending) == len(names) {
			return
		}
	}
}

// missing returns the pending links that are not in place, in order.
func (l *linker) missing() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(l.pending)), l.isInPlace)
}

// isInPlace reports whether the destination has the same link called name as the origin.
func (l *linker) isInPlace(name string) bool {
	target, err := l.root.Readlink(name)
	return err == nil && target == l.targets[name]
}

// create creates a link if it leads only to what was copied.
func (l *linker) create(base, name string) error {
	target := l.targets[name]
	uri, ok := objstore.LinkDestinationURI(base+name, target)
	if !ok {
		return fmt.Errorf("%v (%q): copy it from a writable mount if you trust it", tree.OutwardLink, target)
	}
	destination, chain, ok := l.resolve(name)
	for _, link := range chain[1:] {
		ok = ok && l.isInPlace(link)
	}
	foreign := destination
	if ok {
		foreign = l.findForeign(destination, name)
	}
	if foreign == destination {
		return fmt.Errorf("is a link to %s, which was not copied: copy both together", printable.String(uri))
	}
	if foreign != "" {
		return fmt.Errorf("is a link to %s, but %s is not part of this copy: remove it, or use an empty directory",
			printable.String(uri), printable.String(path.Join(l.root.Name(), foreign)))
	}
	temp := path.Join(path.Dir(name), rand.Text()+tree.PartSuffix)
	if err := l.root.Symlink(target, temp); err != nil {
		return err
	}
	if err := l.root.Rename(temp, name); err != nil {
		return errors.Join(err, l.root.Remove(temp))
	}
	return nil
}

// resolve returns the path to which a link leads at the origin, and the chain of links on the way, starting with
// that one. It returns false if the chain is too long or has a link that is not safe to follow.
func (l *linker) resolve(link string) (destination string, chain []string, ok bool) {
	destination = "."
	for rest := link; rest != ""; {
		var part string
		part, rest, _ = strings.Cut(rest, "/")
		destination = path.Join(destination, part)
		target, isLink := l.targets[destination]
		if !isLink {
			continue
		}
		chain = append(chain, destination)
		next, isSafe := objstore.LinkDestination(destination, target)
		if !isSafe || len(chain) > maxLinkRounds {
			return destination, chain, false
		}
		destination = "."
		rest = path.Join(next, rest)
	}
	return destination, chain, true
}

// findForeign returns a path at or below name that this copy has not made, or "" if there is none. It ignores an entry
// called link, which is about to be replaced. A path through one of the user's links is foreign, because
// [getter.under] copies nothing there.
func (l *linker) findForeign(name, link string) string {
	if l.copiedDirs[name] || l.created[name] {
		return ""
	}
	info, err := l.root.Lstat(name)
	switch {
	case err != nil:
		return name
	case info.Mode().IsRegular() && l.has(name):
		return ""
	case !info.IsDir() || !l.has(name+"/"):
		return name
	}
	dir, err := l.root.Open(name)
	if err != nil {
		return name
	}
	entries, err := dir.Readdirnames(-1)
	_ = dir.Close() // nothing was written
	if err != nil || len(entries) == 0 {
		return name
	}
	for _, entry := range entries {
		child := path.Join(name, entry)
		if child == link {
			continue
		}
		if foreign := l.findForeign(child, link); foreign != "" {
			return foreign
		}
	}
	// If the link is inside, the result does not hold for other links, because the replacement may fail.
	l.copiedDirs[name] = name != "." && !strings.HasPrefix(link, name+"/")
	return ""
}

// skipDangling drops the missing links whose targets are gone, with a warning. It removes an outdated link of the same
// name, as creating the new one would have.
func (g *getter) skipDangling(ctx context.Context, base string) {
	l := g.links
	refused := 0
	for _, name := range l.missing() {
		destination, chain, ok := l.resolve(name)
		switch {
		case refused == maxGetFailures: // the copy fails anyway, so spare the origin
			return
		case !ok || l.has(destination) || l.has(destination+"/"):
			continue
		case !g.isGone(ctx, base, destination, chain):
			refused++
			continue
		}
		gone := fmt.Sprintf("is a link to %s, which does not exist", printable.String(base+destination))
		delete(l.pending, name)
		if err := l.removeLink(name); err != nil {
			g.fail(fmt.Errorf("%s: %s: %w", printable.String(name), gone, err))
			continue
		}
		fmt.Fprintf(g.s.err, "warning: skipped %s: it %s\n", printable.String(name), gone)
	}
}

// removeLink makes sure that name does not exist, but removes only a link.
func (l *linker) removeLink(name string) error {
	info, err := l.root.Lstat(name)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode()&os.ModeSymlink == 0:
		return fmt.Errorf("remove the outdated %s", printable.String(path.Join(l.root.Name(), name)))
	}
	return l.root.Remove(name)
}

// uncachedOptions returns the options for a request that the origin must answer, or the snapshot if there is one.
func (g *getter) uncachedOptions() map[string]string {
	options := make(map[string]string)
	maps.Copy(options, g.options)
	if options["snapshot"] == "" {
		options["consistency"] = "open"
	}
	return options
}

// keepsEmptyDir reports whether a directory that has turned out to be empty is still there, and so has not been moved
// away during the copy. Some servers go on listing a directory that holds only delete markers.
func (g *getter) keepsEmptyDir(ctx context.Context, uri string) bool {
	if strings.HasPrefix(uri, "file://") {
		return true
	}
	listed := false
	req := objects.ListRequest{URI: strings.TrimSuffix(uri, "/"), Options: g.uncachedOptions(), RefuseStale: true}
	err := g.from.List(ctx, req, func(e objects.Entry) error {
		listed = listed || e.Name == path.Base(uri)+"/"
		return nil
	})
	return err == nil && listed
}

// isGone reports whether the origin confirms that it has no file at or below destination, and that a chain of links
// still leads there.
func (g *getter) isGone(ctx context.Context, base, destination string, chain []string) bool {
	options := g.uncachedOptions()
	exists := func(objects.Entry) error { return os.ErrExist }
	discard := func([]byte) error { return nil }
	read := objects.ReadRequest{URI: base + destination, Options: options, RefuseStale: true}
	if err := g.from.Read(ctx, read, exists, discard); !errors.Is(err, objstore.ErrNotExist) {
		return false
	}
	if !g.hasNoFiles(ctx, base+destination+"/") {
		return false
	}
	// A running job moves its link and then deletes the old checkpoint. A copy without that link would look like a run
	// that has not saved yet.
	read.URI = base
	for _, link := range chain {
		read.Name = link
		unchanged := func(e objects.Entry) error {
			if e.LinkTarget != g.links.targets[link] {
				return objstore.ErrChanged
			}
			return nil
		}
		if g.from.Read(ctx, read, unchanged, discard) != nil {
			return false
		}
	}
	return true
}

// hasNoFiles reports whether the origin confirms that the directory uri holds at most empty directories. A deleted
// checkpoint can leave those behind; see [getter.keepsEmptyDir].
func (g *getter) hasNoFiles(ctx context.Context, uri string) bool {
	var subdirs []string
	req := objects.ListRequest{URI: uri, Options: g.uncachedOptions(), RefuseStale: true}
	err := g.from.List(ctx, req, func(e objects.Entry) error {
		if !strings.HasSuffix(e.Name, "/") {
			return os.ErrExist
		}
		subdirs = append(subdirs, uri+e.Name)
		return nil
	})
	if err != nil && !errors.Is(err, objstore.ErrNotExist) {
		return false
	}
	for _, subdir := range subdirs {
		if !g.hasNoFiles(ctx, subdir) {
			return false
		}
	}
	return true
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
