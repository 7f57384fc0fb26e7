package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/write/writeback"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
)

const (
	// orderedMarkers is the limit for [objstore.CopyOrder]. Copying that many markers in turn takes about 30 s.
	orderedMarkers = 256
	// parallelCopies is the number of files in flight. Each large one also sends several parts at once.
	parallelCopies = 32
)

// A mirror compares a directory with its archive and copies what is missing. It makes one pass at a time.
type mirror struct {
	access      *Access
	origins     writeback.Origins
	tree        *os.Root
	memory      *budget.Account // for the scans
	listMemory  *budget.Account
	descriptors *semaphore.Weighted         // for hold; may be nil
	report      func(change func(*backlog)) // is called concurrently

	capabilities  objstore.Capabilities
	scanTime      time.Duration       // of the last scan
	held          map[string]*os.File // by name; see hold
	omitted       string              // describes a file that a scan has found but that cannot be archived
	isListCurrent bool                // the list names no directory that exists, so an idle pass need not read it

	mu      sync.Mutex
	objects map[string]objstore.Info // by name, as last seen in the archive
}

// A remainder is what a pass has left to the next one, because the job was changing it.
type remainder struct {
	names map[string]bool
	// isOpen is set if a file vanished before it was copied. It may have been renamed, so names may be incomplete.
	isOpen bool
}

// pass copies the files that the archive lacks. A job may save and prune meanwhile; docs/design/writes.md
// explains why no marker then precedes its data.
func (m *mirror) pass(ctx context.Context) (remainder, error) {
	differs, err := m.compare(ctx)
	if err != nil {
		return remainder{}, err
	}
	before, err := m.scan(ctx)
	if err != nil {
		return remainder{}, err
	}
	if !differs && len(m.lacking(before)) == 0 {
		return remainder{}, m.unlistComplete(ctx, before)
	}
	snapshot, err := m.scan(ctx)
	if err != nil {
		return remainder{}, err
	}
	files := m.lacking(snapshot)
	sortByAge(files)
	markers := objstore.Markers(infosOf(files))
	// The scan that first sees a marker may have missed its data.
	files = postpone(files, markers, func(f file) bool { return markers[f.name] && before[f.name] != f })
	links, release := m.hold(files)
	defer release()
	after, err := m.scan(ctx)
	if err != nil {
		return remainder{}, err
	}
	maps.Copy(before, snapshot)
	left := remainder{names: make(map[string]bool)}
	left.isOpen = slices.ContainsFunc(m.lacking(before), func(f file) bool { return after[f.name] == file{} })
	hasChanged := func(f file) bool { return after[f.name] != f }
	files = slices.DeleteFunc(postpone(files, markers, hasChanged), hasChanged)
	if lacking := m.lacking(after); len(lacking) > 0 {
		if err := m.listIncomplete(ctx, lacking); err != nil {
			return remainder{}, err
		}
	}
	for _, stage := range copyOrder(files) {
		if err := forEach(ctx, stage, func(i int) error { return m.copy(ctx, files[i], links) }); err != nil {
			return remainder{}, err
		}
	}
	for _, f := range m.lacking(before) {
		left.names[f.name] = true
	}
	return left, m.unlistComplete(ctx, before)
}

// compare looks up the archive's objects that are not known to be current, and reports whether any differs from its
// file. It must run before the pass chooses the file versions to copy, so that a conditional write never replaces a
// newer version from another copier.
func (m *mirror) compare(ctx context.Context) (differs bool, err error) {
	files, err := m.scan(ctx)
	if err != nil {
		return false, err
	}
	maps.DeleteFunc(m.objects, func(name string, _ objstore.Info) bool { return files[name] == file{} })
	unknown := m.lacking(files)
	m.isListCurrent = m.isListCurrent && len(unknown) == 0
	err = forEach(ctx, unknown, func(f file) error {
		store, err := m.store(ctx)
		if err != nil {
			return err
		}
		object, err := store.Head(ctx, m.access.Prefix+f.name)
		if err != nil && !errors.Is(err, objstore.ErrNotExist) {
			return err
		}
		m.remember(f.name, object)
		return nil
	})
	lacking := m.lacking(files)
	m.report(func(b *backlog) { b.set(lacking) })
	return len(lacking) > 0, err
}

func (m *mirror) store(ctx context.Context) (objstore.Store, error) {
	return m.origins.Open(ctx, m.access.Bucket, chunk.Access{Identity: m.access.Identity()})
}

func (m *mirror) writer() (objstore.Publisher, error) {
	w, err := m.access.writer(m.origins)
	if err != nil {
		return nil, err
	}
	return objstore.Using(w, m.capabilities), nil
}

func (m *mirror) object(name string) objstore.Info {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.objects[name]
}

func (m *mirror) remember(name string, object objstore.Info) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.objects[name] = object
}

// lacking returns the files that the archive is not known to have.
func (m *mirror) lacking(files map[string]file) (list []file) {
	for _, f := range files {
		if m.lacks(f) {
			list = append(list, f)
		}
	}
	return list
}

func (m *mirror) lacks(f file) bool {
	object := m.object(f.name)
	return object.Size != f.size || !object.ModTime.Equal(f.stamp())
}

// postpone removes from files each marker that is at least as new as the oldest unready file, because that file may be
// part of the marker's checkpoint.
func postpone(files []file, markers map[string]bool, isUnready func(file) bool) []file {
	cutoff := int64(math.MaxInt64)
	for _, f := range files {
		if isUnready(f) {
			cutoff = min(cutoff, f.modTime)
		}
	}
	return slices.DeleteFunc(files, func(f file) bool { return markers[f.name] && f.modTime >= cutoff })
}

func sortByAge(files []file) {
	slices.SortFunc(files, func(a, b file) int {
		return cmp.Or(
			cmp.Compare(a.modTime, b.modTime),
			cmp.Compare(strings.Count(b.name, "/"), strings.Count(a.name, "/")), // for coarse times
			cmp.Compare(b.size, a.size),
		)
	})
}

// copyOrder refines [objstore.CopyOrder] for the small files that are too many to copy in turn. A marker names files in
// its own directory or below, so deeper files go first, and the newest file of a directory follows the others.
func copyOrder(files []file) [][]int {
	stages := objstore.CopyOrder(infosOf(files), orderedMarkers)
	const smallStage = 2
	byRank := make(map[int][]int)
	hasNewer := make(map[string]bool) // by directory
	for _, i := range slices.Backward(stages[smallStage]) {
		parent := path.Dir(files[i].name)
		rank := -2 * strings.Count(files[i].name, "/")
		if !hasNewer[parent] {
			rank++
		}
		hasNewer[parent] = true
		byRank[rank] = append(byRank[rank], i)
	}
	var small [][]int
	for _, rank := range slices.Sorted(maps.Keys(byRank)) {
		small = append(small, byRank[rank])
	}
	return slices.Replace(stages, smallStage, smallStage+1, small...)
}

func infosOf(files []file) (infos []objstore.Info) {
	for _, f := range files {
		infos = append(infos, objstore.Info{Key: f.name, Size: f.size})
	}
	return infos
}

// copy stores f over the object that compare has seen.
func (m *mirror) copy(ctx context.Context, f file, links string) error {
	w, err := m.writer()
	if err != nil {
		return err
	}
	if lister, ok := w.(objstore.TreeLister); ok {
		w = lister.At(uint64(f.modTime), f.stamp())
	}
	var object objstore.Info
	if f.isLink {
		object, err = m.putLink(ctx, w, f)
	} else {
		object, err = m.putFile(ctx, w, f, links)
	}
	if errors.Is(err, errRewritten) {
		return nil // it is not part of a complete checkpoint
	} else if err != nil {
		return fmt.Errorf("%q: %w", f.name, err)
	}
	object.ModTime = f.stamp()
	m.remember(f.name, object)
	m.report(func(b *backlog) { b.remove(f) })
	return nil
}

func (m *mirror) putFile(ctx context.Context, w objstore.Publisher, f file, links string) (objstore.Info, error) {
	source, err := m.open(f, links)
	if err != nil {
		return objstore.Info{}, err
	}
	defer source.Close()
	target, err := dir.LinkTarget(source.File)
	if err := cmp.Or(source.check(), err); err != nil {
		return objstore.Info{}, err
	}
	previous := m.object(f.name).ETag
	if target != "" {
		return w.PutLink(ctx, m.access.Prefix+f.name, target, previous)
	}
	return w.Put(ctx, m.access.Prefix+f.name, io.NewSectionReader(source, 0, f.size), previous, objstore.Saved{})
}

// putLink stores a real link, unless it has changed. Its new target could be a checkpoint that is not yet archived.
func (m *mirror) putLink(ctx context.Context, w objstore.Publisher, f file) (objstore.Info, error) {
	target, readErr := m.tree.Readlink(f.name)
	info, err := m.tree.Lstat(f.name)
	if ignoreMissing(err) != nil {
		return objstore.Info{}, err
	}
	if err != nil || fileOf(f.name, info) != f {
		return objstore.Info{}, errRewritten
	}
	if readErr != nil {
		return objstore.Info{}, readErr
	}
	return w.PutLink(ctx, m.access.Prefix+f.name, target, m.object(f.name).ETag)
}

// forEach calls do for several files at a time, until one call fails.
func forEach[T any](ctx context.Context, files []T, do func(T) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelCopies)
	for _, f := range files {
		group.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			return do(f)
		})
	}
	return group.Wait()
}
