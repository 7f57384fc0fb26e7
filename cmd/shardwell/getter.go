package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm/pattern"
	"github.com/shardwell/shardwell/internal/objects"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxGetBytes limits the total size of the files in flight, which bounds the node's buffers. A file counts as at
	// most half of the limit, because a large file already fetches many chunks in parallel.
	maxGetBytes    = 64 << 20
	maxGetFiles    = 256 // in flight; hides the latency of small files
	maxGetListings = 32  // directories in flight

	// treeTimeout bounds the wait for the listing of a tree in an outage, when those of its directories may be cached.
	treeTimeout = 2 * time.Second

	getProgress    = time.Second // between updates of the meter
	maxGetFailures = 10          // reported individually
)

// A getter holds the state of one get command.
type getter struct {
	from       source
	s          streams
	options    map[string]string
	selection  *pattern.Selection // nil without a pattern
	root       *os.Root
	isInMount  bool // root is in a Shardwell mount
	allowStale bool
	notBefore  time.Time // cached metadata must be this recent; if zero, the options decide

	work     *errgroup.Group     // an error ends the copy
	inFlight *semaphore.Weighted // of maxGetBytes
	listings *semaphore.Weighted // of maxGetListings

	found        atomic.Int64 // selected objects
	bytes, total atomic.Int64
	files        atomic.Int64
	unchanged    atomic.Int64 // files that an earlier command has copied
	space        spaceTracker
	links        *linker
	modes        sourceModes

	mu       sync.Mutex
	failures []error
	failed   int
}

// all copies the objects under uri into dir.
func (g *getter) all(ctx context.Context, uri, dir string) (err error) {
	uri, err = g.parsePattern(uri)
	if err != nil {
		return err
	}
	uri, err = g.pin(ctx, uri)
	if err != nil {
		return err
	}
	g.root, err = openDestination(dir, g.modes.limit(copyDirMode, sourceDir(uri), ""))
	if err != nil {
		return fmt.Errorf("directory %s: %w", dir, err)
	}
	defer g.root.Close()
	g.isInMount = isInMount(g.root)
	g.links = newLinker(g.root)
	begin := time.Now()
	switch {
	case g.isFixed(uri):
	case g.allowStale || g.options["consistency"] != "":
		g.cacheDirs(ctx, uri)
	default: // a cached listing could lack the last files of a checkpoint
		g.notBefore = begin
	}
	stop := g.progress(ctx)
	defer stop()
	err = g.copyTree(ctx, uri)
	switch {
	case g.selection != nil:
		err = g.reportUnmatched(ctx, uri, err)
	case g.found.Load() == 0 && g.failed == 0:
		err = g.trySingleObject(ctx, uri, err)
	}
	stop()
	if err == nil {
		err = g.createLinks(ctx, uri)
	}
	switch {
	case err != nil:
		return err
	case g.failed == 0:
		g.summarize(time.Since(begin))
		return nil
	}
	return g.failure()
}

func (g *getter) summarize(took time.Duration) {
	text := fmt.Sprintf("%s, %s in %v", count(int(g.files.Load()), "file"), size(g.bytes.Load()),
		took.Round(10*time.Millisecond))
	if n := g.unchanged.Load(); n > 0 {
		text += fmt.Sprintf("; %d unchanged", n)
	}
	fmt.Fprintln(g.s.err, text)
}

// openDestination creates dir with the given mode if it is missing, and opens it. It refuses a path through a symbolic
// link that is stored in a mount, because such a link could lead anywhere.
func openDestination(dir string, mode os.FileMode) (*os.Root, error) {
	if err := fuse.CheckNoStoredLink(dir); err != nil {
		return nil, err
	}
	_ = os.MkdirAll(filepath.Dir(filepath.Clean(dir)), copyDirMode) // the next call reports any error
	if err := os.MkdirAll(dir, mode); err != nil {
		return nil, errors.Unwrap(err)
	}
	return os.OpenRoot(dir)
}

// parsePattern sets g.selection if uri is a pattern, and returns the literal URI to copy from.
func (g *getter) parsePattern(uri string) (string, error) {
	if !strings.ContainsAny(uri, `{*?[\`) {
		return uri, nil // unlike a pattern, it need not be UTF-8
	}
	src, err := pattern.ParseSource(uri)
	if err != nil {
		return "", usagef("%v", err)
	}
	if literal, ok := src.Literal(); ok {
		return literal, nil
	}
	g.selection = src.Select()
	return g.selection.Dir, nil
}

// isFixed reports whether uri is in a snapshot or a commit, which do not change.
func (g *getter) isFixed(uri string) bool {
	scheme, _, _ := strings.Cut(uri, "://")
	return g.options["snapshot"] != "" || objstore.TraitsOf(scheme).Commits
}

// cacheDirs makes the node cache the directories below uri, if one listing covers them all. After a get on another
// node, the cluster has only that listing. The copy does not use it directly, because the node may have newer listings
// of some directories.
func (g *getter) cacheDirs(ctx context.Context, uri string) {
	ctx, cancel := context.WithTimeout(ctx, treeTimeout)
	defer cancel()
	req := objects.ListRequest{URI: tree.DirPrefix(uri), Options: g.options, RefuseStale: true, Deep: true}
	_ = g.from.List(ctx, req, func(objects.Entry) error { return nil }) // the copy reports any error that matters
}

// requestOptions returns the options for the next request, which accept only metadata fetched after g.notBefore.
// Commands that start at the same time on many nodes can therefore share that metadata.
func (g *getter) requestOptions() map[string]string {
	if g.notBefore.IsZero() {
		return g.options
	}
	options := map[string]string{"consistency": "ttl=" + time.Since(g.notBefore).String()}
	maps.Copy(options, g.options)
	return options
}

// pin replaces the revision in a URI with its commit, so that all files come from that commit.
func (g *getter) pin(ctx context.Context, uri string) (string, error) {
	u, err := config.ParseURI(uri)
	if err != nil || !u.Traits().Commits {
		return uri, err
	}
	req := objects.ReadRequest{URI: config.URI{Bucket: u.Bucket}.String(), Name: objstore.CommitKey, Options: g.options}
	req.RefuseStale = !g.allowStale
	err = g.from.Read(ctx, req, func(e objects.Entry) error {
		u.Bucket = objstore.AtCommit(u.Bucket, e.ETag)
		return nil
	}, func([]byte) error { return nil })
	return u.String(), err
}

// readDir lists the directory prefix below uri, and returns the entries that a mount would show. If a mount would hide
// a selected key, readDir records a failure, unless the key is an empty object that marks a directory.
//
// A listing can include the contents of subdirectories, which readDir returns by their prefixes. Passing those as known
// saves their listing.
func (g *getter) readDir(
	ctx context.Context, uri, prefix string, known []objects.Entry,
) ([]tree.Entry, map[string][]objects.Entry, error) {
	var page objstore.Page
	empty := make(map[string]bool) // by key
	below := make(map[string][]objects.Entry)
	add := func(e objects.Entry) error {
		first, rest, isDir := strings.Cut(e.Name, "/")
		dir := prefix + first + "/"
		switch {
		case tree.IsInternal(strings.TrimSuffix(e.Name, rest)):
		case isDir:
			if _, ok := below[dir]; !ok {
				page.Prefixes = append(page.Prefixes, dir)
				below[dir] = nil
			}
			if rest != "" {
				e.Name = rest
				below[dir] = append(below[dir], e)
			}
		default:
			page.Objects = append(page.Objects, objstore.Info{Key: prefix + e.Name, Size: e.Size, ETag: e.Version})
			if e.Size == 0 {
				empty[prefix+e.Name] = true
			}
		}
		return ctx.Err()
	}
	for _, e := range known {
		_ = add(e) // the caller notices the end of ctx
	}
	if len(known) == 0 {
		dir := strings.TrimSuffix(uri, "/") + "/" + prefix
		req := objects.ListRequest{URI: dir, Options: g.requestOptions(), RefuseStale: !g.allowStale}
		req.Deep = prefix == "" && g.selection == nil && !g.notBefore.IsZero()
		err := g.from.List(ctx, req, add)
		isEmptyDir := errors.Is(err, objstore.ErrNotExist) && prefix != "" && g.keepsEmptyDir(ctx, dir)
		if err != nil && !isEmptyDir {
			return nil, nil, err
		}
	}
	entries, skipped := tree.NewLister(prefix, tree.Rules{}).Add(page)
	for _, skip := range skipped {
		isMarker := skip.Reason == tree.Shadowed && empty[skip.Key]
		if g.match(skip.Key) && !isMarker {
			g.fail(fmt.Errorf("%s: %v", printable.String(skip.Key), skip.Reason))
		}
	}
	return entries, below, nil
}

// copyTree copies the selected objects below uri. It ends early if a listing fails or the node is down.
func (g *getter) copyTree(ctx context.Context, uri string) error {
	g.inFlight = semaphore.NewWeighted(maxGetBytes)
	g.listings = semaphore.NewWeighted(maxGetListings)
	g.work, ctx = errgroup.WithContext(ctx)
	g.work.Go(func() error { return g.under(ctx, uri, "", nil) })
	return g.work.Wait()
}

// under schedules a recursive copy of the directory prefix, which is relative to uri. known is as for readDir.
func (g *getter) under(ctx context.Context, uri, prefix string, known []objects.Entry) error {
	entries, below, err := g.readDir(ctx, uri, prefix, known)
	for _, e := range entries {
		name := tree.Join(prefix, e.Name, e.Kind)
		switch {
		case err != nil:
			return err
		case !g.match(name):
		case e.Kind == tree.Dir && g.isLink(name): // an earlier copy may have made it
			g.fail(fmt.Errorf("%s: is a directory at the origin, but a symbolic link here: remove the link",
				printable.String(name)))
		case e.Kind == tree.Dir:
			err = g.startDir(ctx, uri, name, below[name])
		case strings.HasSuffix(name, tree.PartSuffix):
			g.fail(fmt.Errorf("%s: ends in %s, which is reserved for incomplete files: copy it separately",
				printable.String(name), tree.PartSuffix))
		default:
			err = g.startFile(ctx, uri, name, objects.Entry{Size: e.Size, Version: e.ETag})
		}
	}
	return err
}

// isLink reports whether the destination has a symbolic link in place of the directory prefix.
func (g *getter) isLink(prefix string) bool {
	info, err := g.root.Lstat(strings.TrimSuffix(prefix, "/"))
	return err == nil && info.Mode()&os.ModeSymlink != 0
}

// startDir copies the directory prefix: in the background if fewer than maxGetListings are running, otherwise inline.
func (g *getter) startDir(ctx context.Context, uri, prefix string, known []objects.Entry) error {
	if !g.listings.TryAcquire(1) {
		return g.under(ctx, uri, prefix, known)
	}
	g.work.Go(func() error {
		defer g.listings.Release(1)
		return g.under(ctx, uri, prefix, known)
	})
	return nil
}

// startFile waits until a listed file fits among those in flight, and copies it in the background.
func (g *getter) startFile(ctx context.Context, uri, name string, listed objects.Entry) error {
	g.found.Add(1)
	g.total.Add(listed.Size)
	weight := min(max(listed.Size, maxGetBytes/maxGetFiles), maxGetBytes/2)
	if err := g.inFlight.Acquire(ctx, weight); err != nil {
		return err
	}
	g.work.Go(func() error {
		defer g.inFlight.Release(weight)
		err := g.file(ctx, uri, name, name, listed)
		if err == nil || isNodeDown(err) {
			return err
		}
		g.fail(err)
		return ctx.Err()
	})
	return nil
}

// match serializes the calls of [pattern.Selection.Match], which records what has matched.
func (g *getter) match(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.selection.Match(name)
}

func (g *getter) fail(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.failed++
	if len(g.failures) < maxGetFailures {
		g.failures = append(g.failures, err)
	}
}

// progress shows the progress until stop is called, which may be repeated.
func (g *getter) progress(ctx context.Context) (stop func()) {
	m := newMeter(g.s.err, "copied")
	stopUpdates := backoff.Every(ctx, getProgress, func(context.Context) { m.set(g.bytes.Load(), g.total.Load()) })
	return sync.OnceFunc(func() {
		stopUpdates()
		m.stop()
	})
}
