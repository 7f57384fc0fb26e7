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
	"unicode"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/write/writeback"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// maxMarkerBytes is the size up to which a file may mark a checkpoint as complete. A rename on S3 uses the
	// same limit.
	maxMarkerBytes = 64 << 10
	// maxIndexBytes is that size for a file whose name has no number, such as a manifest.
	maxIndexBytes = 64 << 20
	// parallelCopies is the number of files in flight. Each large one also sends several parts at once.
	parallelCopies = 32
	// quietTime and maxQuietTime bound the pause that is expected within the deletion of one checkpoint.
	quietTime    = time.Second
	maxQuietTime = time.Minute
)

// A mirror compares a directory with its archive and copies what is missing. It makes one pass at a time.
type mirror struct {
	access  *Access
	origins writeback.Origins
	tree    *os.Root
	memory  *budget.Account
	report  func(change func(*backlog)) // is called concurrently

	capabilities objstore.Capabilities
	scanTime     time.Duration // of the last scan

	mu      sync.Mutex
	objects map[string]objstore.Info // by name, as last seen in the archive
}

// A remainder is what a pass has left to the next one, because the job was changing it.
type remainder struct {
	names map[string]bool
	// isOpen is set if a file vanished before it was copied. It may have a name that the pass has not seen.
	isOpen bool
}

// pass copies the files that the archive lacks. A job may save and prune meanwhile; docs/design/archive.md
// explains why no marker then precedes its data.
func (m *mirror) pass(ctx context.Context) (remainder, error) {
	differs, err := m.compare(ctx)
	if err != nil {
		return remainder{}, err
	}
	before, err := m.scan(ctx)
	if err != nil || !differs && len(m.lacking(before)) == 0 {
		return remainder{}, err
	}
	snapshot, err := m.scan(ctx)
	if err != nil {
		return remainder{}, err
	}
	// The scan that first sees a marker may have missed its data.
	files := postpone(m.lacking(snapshot), func(f file) bool { return f.mayBeMarker() && before[f.name] != f })
	links := m.link(files)
	defer func() { _ = m.tree.RemoveAll(links) }() // the next copier tries again
	after, err := m.scan(ctx)
	if err != nil {
		return remainder{}, err
	}
	settled, err := m.awaitQuiet(ctx, after)
	if err != nil {
		return remainder{}, err
	}
	maps.Copy(before, snapshot)
	left := remainder{names: make(map[string]bool)}
	left.isOpen = slices.ContainsFunc(m.lacking(before), func(f file) bool { return settled[f.name] == file{} })
	hasChanged := func(f file) bool { return after[f.name] != f || left.isOpen && settled[f.name] != f }
	files = postpone(files, func(f file) bool { return hasChanged(f) && settled[f.name] != file{} })
	files = slices.DeleteFunc(files, hasChanged)
	if err := m.withdrawMarkers(ctx, files, after, links); err != nil {
		return remainder{}, err
	}
	for _, wave := range waves(files) {
		if err := forEach(ctx, wave, func(f file) error { return m.copy(ctx, f, links) }); err != nil {
			return remainder{}, err
		}
	}
	for _, f := range m.lacking(before) {
		left.names[f.name] = true
	}
	return left, nil
}

// compare looks up the objects that are not known to be current, and reports whether any differs from its file.
// It precedes the choice of versions, so that a conditional write never replaces another copier's newer one.
func (m *mirror) compare(ctx context.Context) (differs bool, err error) {
	files, err := m.scan(ctx)
	if err != nil {
		return false, err
	}
	maps.DeleteFunc(m.objects, func(name string, _ objstore.Info) bool { return files[name] == file{} })
	err = forEach(ctx, m.lacking(files), func(f file) error {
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

// mayBeMarker reports whether f must follow all older files.
func (f file) mayBeMarker() bool {
	return f.isSmallOrIndex() || !f.isNumbered() && f.size <= maxIndexBytes
}

// isSmallOrIndex knows the indexes of PyTorch's distributed checkpoints and of Hugging Face models, which grow with
// the number of tensors.
func (f file) isSmallOrIndex() bool {
	isIndex := strings.HasSuffix(f.name, ".metadata") || strings.HasSuffix(f.name, ".index.json")
	return isIndex || f.size <= maxMarkerBytes
}

func (f file) isNumbered() bool { return strings.ContainsFunc(path.Base(f.name), unicode.IsDigit) }

// postpone removes the possible markers from the oldest unready file on, because that may be their data.
func postpone(files []file, isUnready func(file) bool) []file {
	cutoff := int64(math.MaxInt64)
	for _, f := range files {
		if isUnready(f) {
			cutoff = min(cutoff, f.modTime)
		}
	}
	return slices.DeleteFunc(files, func(f file) bool { return f.mayBeMarker() && f.modTime >= cutoff })
}

// awaitQuiet scans until none of files seems to be vanishing, and returns those that remain. A checkpoint that is
// half deleted can still have its marker.
func (m *mirror) awaitQuiet(ctx context.Context, files map[string]file) (map[string]file, error) {
	start := time.Now()
	for {
		if err := backoff.Sleep(ctx, quietTime); err != nil {
			return nil, err
		}
		remaining, err := m.scan(ctx)
		isPaused := time.Since(start) < maxQuietTime && m.mayBePruning(remaining)
		maps.DeleteFunc(remaining, func(name string, _ file) bool { return files[name] == file{} })
		if err != nil || len(remaining) == len(files) && !isPaused {
			return remaining, err
		}
		files = remaining
	}
}

// mayBePruning reports whether a directory that the archive lacks may be half deleted: newer files exist elsewhere,
// and it was changed after its last file was written. The suspicion lasts twice as long as that gap, which is
// brief after a rename, and at least the time between two saves after a deletion.
func (m *mirror) mayBePruning(files map[string]file) bool {
	newest := make(map[string]int64) // at any depth, by directory
	lacking := make(map[string]bool)
	for _, f := range files {
		for dir := f.name; dir != "."; {
			dir = path.Dir(dir)
			newest[dir] = max(newest[dir], f.modTime)
			lacking[dir] = lacking[dir] || m.lacks(f)
		}
	}
	for dir, written := range newest {
		if !lacking[dir] || written == newest["."] {
			continue
		}
		info, err := m.tree.Lstat(dir)
		if err != nil {
			return true
		}
		gap := info.ModTime().Sub(time.Unix(0, written))
		if time.Since(info.ModTime()).Abs() < min(2*gap, maxQuietTime) {
			return true
		}
	}
	return false
}

// waves divides files into groups that are copied one after another. Data files come first, and then the newest
// one of each directory, which may be an index of the others. Possible markers follow by age. They share a wave
// only if their names differ in nothing but digits, like those of a job's ranks.
func waves(files []file) [][]file {
	slices.SortFunc(files, func(a, b file) int {
		return cmp.Or(
			cmp.Compare(a.modTime, b.modTime),
			cmp.Compare(strings.Count(b.name, "/"), strings.Count(a.name, "/")), // for coarse times
			cmp.Compare(b.size, a.size),
		)
	})
	var large []file
	var small [][]file
	var lastSeries []string
	newest := make(map[string]file)
	for _, f := range files {
		if !f.mayBeMarker() {
			if older, ok := newest[path.Dir(f.name)]; ok {
				large = append(large, older)
			}
			newest[path.Dir(f.name)] = f
			continue
		}
		series := strings.FieldsFunc(f.name, unicode.IsDigit)
		if small == nil || !slices.Equal(series, lastSeries) {
			small = append(small, nil)
		}
		small[len(small)-1] = append(small[len(small)-1], f)
		lastSeries = series
	}
	return append([][]file{large, slices.Collect(maps.Values(newest))}, small...)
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
	source, err := m.open(f, links)
	if err != nil {
		return err
	}
	defer source.Close()
	previous := m.object(f.name).ETag
	var object objstore.Info
	err = source.check()
	if err == nil {
		object, err = w.Put(ctx, m.access.Prefix+f.name, io.NewSectionReader(source, 0, f.size), previous)
	}
	if errors.Is(err, errRewritten) {
		return nil // it is not part of a complete checkpoint
	} else if err != nil {
		return err
	}
	object.ModTime = f.stamp()
	m.remember(f.name, object)
	m.report(func(b *backlog) { b.remove(f) })
	return nil
}

// forEach calls do for several files at a time, until one call fails.
func forEach(ctx context.Context, files []file, do func(file) error) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelCopies)
	for _, f := range files {
		group.Go(func() error {
			if err := ctx.Err(); err != nil {
				return err
			}
			if err := do(f); err != nil {
				return fmt.Errorf("%q: %w", f.name, err)
			}
			return nil
		})
	}
	return group.Wait()
}
