package prefetch

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// A tree is listed only after readers have moved between this many of its entries, since reading one
	// subdirectory says nothing about the others. See treeHistory.moveTo.
	minEntries = 4
	// minSamples exceeds the small files of one type that a program reads from a checkpoint, such as its
	// JSON files. A directory with this many holds samples.
	minSamples = 8
	// maxTreeDepth bounds the directories that one wait counts for.
	maxTreeDepth = 8
	// pageBytes is the cost of one page of a listing, which takes a round trip.
	pageBytes = 32 << 20
	// treeParallel is the number of files of a mount that wait for their owners at one time.
	treeParallel = 128
	// Owners do not report the outcome of a hint, so one file in checkInterval is checked for denied access.
	checkInterval = 64
	// listRetryDelay follows a failed listing. It keeps the requests of a mount that may not list rare.
	listRetryDelay = 30 * time.Second
)

// A Bucket gives a [Group] access to files that no reader has opened, under the mount's identity.
type Bucket interface {
	// List returns one page of the objects under a key prefix, at any depth. Pass an empty token to get the first page.
	// After the last page, next is empty. The caller may modify the page.
	List(ctx context.Context, prefix, token string) (objects []chunk.Object, next string, err error)
	// FetchAhead asks the owners of an object's chunks to cache them, and returns once the owners have started. It
	// reports whether this node already holds the object. If check is set, it also fetches the first byte, and returns
	// an error if that fails.
	FetchAhead(ctx context.Context, obj chunk.Object, check bool) (cached bool, err error)
}

// A tree is the set of files under a directory that have one extension, other than checkpoints.
type tree struct{ prefix, extension string }

func (t tree) contains(obj chunk.Object) bool {
	rest, ok := strings.CutPrefix(obj.Key, t.prefix)
	return ok && extension(obj.Key) == t.extension && !inCheckpoint(rest, obj.Size)
}

// inCheckpoint reports whether a relative path names a checkpoint or leads through one. A small file with
// a name such as step_0001.npz is a sample.
func inCheckpoint(name string, size int64) bool {
	if size <= streamBytes {
		name, _ = path.Split(name)
	}
	return namesCheckpoint(name)
}

// A treeHistory describes the waits in a tree and the progress of its download.
//
// The size of a tree is unknown until it has been listed, so a first pass lists as far as the budget
// allows. If it reaches the end and the dataset fits, a second pass downloads the files.
type treeHistory struct {
	download
	entries     float64      // see minEntries
	lastEntry   uint64       // hash of the name, directly below the prefix, that led to the latest file
	waitedSmall int          // small files in lastEntry that readers have waited for
	below       *treeHistory // of lastEntry; nil if that is a file

	used     usedEntries
	admitted bool // at the latest wait, the trees above this one allowed its download
	planned  bool // the latest wait was for a file in a plan

	state  treeState
	pages  int64  // of the first pass
	listed bool   // the first pass has reached the end
	bytes  int64  // size of the files on those pages
	files  int64  // their number
	small  int    // number of those files that are small: at most one block
	token  string // of the current page
	offset int    // next object of that page, in the second pass

	retryAt time.Time // after a failed listing
}

type treeState uint8

const (
	treeIdle    treeState = iota
	treeRunning           // a goroutine is making a pass
	treeDone              // downloaded, too large or denied
)

// costOf returns the cost of downloading a file, in bytes.
func costOf(size int64) int64 { return size + fileOverheadBytes }

// countInTrees records a wait in each tree that contains a file, and continues the passes that it allows. It
// reports whether the file's dataset is known to fit into the cache. g.mu must be held.
func (g *Group) countInTrees(key string, size int64, w wait, bandwidth float64) bool {
	trees := g.treesOf(key, size)
	histories := make([]*treeHistory, len(trees))
	var below *treeHistory
	entryBytes := size
	for i, t := range trees {
		h := historyOf[treeHistory](g, t.prefix+"\x00"+t.extension, w.end)
		name, _, _ := strings.Cut(key[len(t.prefix):], "/")
		entry := xxhash.Sum64String(name)
		h.record(w, bandwidth)
		h.used.set(entry, entryBytes)
		if w.firstInFile {
			h.moveTo(entry, kindOf(key).isWeights() || (below != nil && size > blockBytes))
			h.below = below
			h.used.addFile(xxhash.Sum64String(key), size)
		}
		if w.firstInFile && size <= blockBytes {
			h.waitedSmall++
		}
		entryBytes = h.datasetBytes()
		histories[i] = h
		below = h
	}
	if size > streamBytes {
		g.typeOf(key).datasetBytes = entryBytes
		g.sawLargeDataset.CompareAndSwap(false, !g.fits(entryBytes))
	}
	admitted := g.fits(size)
	sampled := false
	for i, h := range slices.Backward(histories) {
		h.admitted = admitted && !sampled
		h.planned = w.planned
		canList := g.Bucket != nil && !w.end.Before(h.retryAt) && g.context().Err() == nil
		if canList && h.state == treeIdle && g.mayContinue(h) {
			h.state = treeRunning
			g.tasks.Go(func() { g.advance(trees[i], h) })
		}
		admitted = admitted && g.admits(h)
		sampled = sampled || g.isSampled(h)
	}
	return admitted
}

// treesOf returns the trees that contain a file, innermost first.
func (g *Group) treesOf(key string, size int64) (trees []tree) {
	for prefix := key; prefix != "" && len(trees) < maxTreeDepth; {
		prefix, _ = path.Split(strings.TrimSuffix(prefix, "/"))
		if !strings.HasPrefix(prefix, g.Root) || inCheckpoint(key[len(prefix):], size) {
			break
		}
		trees = append(trees, tree{prefix, extension(key)})
	}
	return trees
}

// moveTo records that readers are in an entry, which is a file or a subdirectory.
//
// Programs compare a few checkpoints without wanting the others, so a move to an entry that may be one counts half.
// Leaving a directory of samples shows that the program is traversing the tree, so it counts as minEntries moves.
func (h *treeHistory) moveTo(entry uint64, mayBeCheckpoint bool) {
	switch {
	case entry == h.lastEntry:
		return
	case mayBeCheckpoint:
		h.entries += 0.5
	case h.inSamples():
		h.entries += minEntries
	default:
		h.entries++
	}
	h.lastEntry = entry
	h.waitedSmall = 0
}

// inSamples reports whether lastEntry is a directory of samples; see minSamples. It also uses the listing's count,
// because readers wait for few of the samples if other nodes or the prefetcher have fetched them.
func (h *treeHistory) inSamples() bool {
	return h.waitedSmall > 0 && h.below != nil && max(h.waitedSmall, h.below.small) >= minSamples
}

// mayContinue reports whether the current pass may continue.
func (g *Group) mayContinue(h *treeHistory) bool {
	switch {
	case !h.admitted:
		return false
	case h.started:
		return h.budget > 0 && !h.planned
	case h.listed && g.isSampled(h):
		return false
	case h.used.isWide() && !h.listed && h.pages < h.rounds:
		return true // every download below waits for the size
	}
	// After two small files, one page shows the tree above whether this is a directory of samples.
	countsSamples := h.pages == 0 && h.entries >= 2 && h.below == nil && h.waitedSmall > 0
	cost := h.pages*pageBytes + h.files*fileOverheadBytes + h.bytes
	return (h.entries >= minEntries || countsSamples) && h.budget > cost
}

// advance continues the current pass for as long as it may.
func (g *Group) advance(t tree, h *treeHistory) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for h.state == treeRunning {
		if !g.mayContinue(h) {
			h.state = treeIdle
			return
		}
		if !h.started && h.listed {
			h.start()
			continue
		}
		token := h.token
		g.mu.Unlock()
		page, next, err := g.Bucket.List(g.ctx, t.prefix, token)
		files := slices.DeleteFunc(page, func(obj chunk.Object) bool { return !t.contains(obj) })
		g.mu.Lock()
		switch {
		case err != nil || g.ctx.Err() != nil:
			h.state = treeIdle
			h.retryAt = time.Now().Add(listRetryDelay)
		case h.started:
			g.downloadPage(h, files, next)
		default:
			g.measurePage(h, files, next)
		}
	}
}

// measurePage adds a page to the totals. g.mu must be held.
func (g *Group) measurePage(h *treeHistory, files []chunk.Object, next string) {
	for _, obj := range files {
		h.bytes += obj.Size
		if obj.Size <= blockBytes {
			h.small++
		}
	}
	h.pages++
	h.token = next
	h.listed = next == ""
	h.files += int64(len(files))
	// Random reads of large files also depend on how many times the dataset exceeds the cache.
	sizeKnown := h.listed || int64(h.small) > h.files/2 || !g.fits(h.bytes/sparseFactor)
	if !g.fits(h.bytes) && sizeKnown {
		h.state = treeDone
	}
}

// downloadPage starts to download the files of a page until the budget runs out. g.mu must be held, and
// is released while the owners are busy.
func (g *Group) downloadPage(h *treeHistory, files []chunk.Object, next string) {
	for ; h.offset < len(files); h.offset++ {
		if h.budget <= 0 || h.state == treeDone {
			return
		}
		obj := files[h.offset]
		check := h.offset%checkInterval == 0
		h.budget -= costOf(obj.Size)
		g.mu.Unlock()
		g.treeSlots <- struct{}{}
		g.tasks.Go(func() {
			defer func() { <-g.treeSlots }()
			cached, err := g.Bucket.FetchAhead(g.ctx, obj, check)
			g.mu.Lock()
			defer g.mu.Unlock()
			if cached {
				h.budget += costOf(obj.Size)
			} else if errors.Is(err, objstore.ErrPermission) || g.ctx.Err() != nil {
				h.state = treeDone
			}
		})
		g.mu.Lock()
	}
	h.token = next
	h.offset = 0
	if next == "" {
		h.state = treeDone
	}
}
