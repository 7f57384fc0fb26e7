package namespace

import (
	"context"
	"errors"
	"time"

	"github.com/cespare/xxhash/v2"
	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxDirTimes bounds each cache of dirTimes to about 150 KiB. A miss costs one request.
	maxDirTimes = 1024
	// minDirTimeAge keeps a mount that revalidates everything from asking twice in one system call.
	minDirTimeAge = time.Second
)

// dirTimes finds the times of directories. A listing has none, and a request for each directory would
// slow down the walk of a dataset. On S3 it therefore asks only where it has seen directory markers,
// which writable mounts create and most uploaded datasets lack.
type dirTimes struct {
	marked *lru.Cache[uint64, struct{}] // hashes of the prefixes that have a marker
	byNode *lru.Cache[uint64, dirTime]
}

type dirTime struct {
	modTime time.Time // zero if the directory has none
	checked time.Time
}

func newDirTimes() dirTimes {
	marked, _ := lru.New[uint64, struct{}](maxDirTimes) // fails only for a size below 1
	byNode, _ := lru.New[uint64, dirTime](maxDirTimes)
	return dirTimes{marked, byNode}
}

// observe notes whether a listing starts with the marker of its directory.
func (t dirTimes) observe(prefix string, page objstore.Page) {
	if len(page.Objects) > 0 && page.Objects[0].Key == prefix {
		t.marked.Add(xxhash.Sum64String(prefix), struct{}{})
	}
}

// hasDirTime reports whether the time of the directory r is worth a request.
func (s *source) hasDirTime(r ref) bool {
	if s.Bucket.IsHub() {
		return false
	}
	if !s.Bucket.IsObjectStore() {
		return true
	}
	own := tree.Join(r.dir.Prefix, string(r.view().Name), tree.Dir)
	marked := s.dirTimes.marked
	return marked.Contains(xxhash.Sum64String(r.dir.Prefix)) || marked.Contains(xxhash.Sum64String(own))
}

// setDirTime gives n, the node of the directory r, its cached time.
func (s *source) setDirTime(r ref, n *Node) {
	t, ok := s.dirTimes.byNode.Get(n.ID)
	if !t.modTime.IsZero() {
		n.ModTime = t.modTime
	}
	isFresh := ok && remaining(t.checked, max(s.maxAge.entry, minDirTimeAge)) >= 0
	n.NeedsTime = !isFresh && s.hasDirTime(r)
}

// StatWithTime is like Stat, but first fetches the time of a directory that needs it. If that fails,
// or the origin is down, the directory keeps the time that it had. It returns [ErrStale] for an
// unknown or deleted node.
func (ns *Namespace) StatWithTime(ctx context.Context, id uint64) (Node, error) {
	n, err := ns.Stat(id)
	if err != nil || !n.NeedsTime {
		return n, err
	}
	d, err := ns.dir(id)
	if err != nil {
		return n, err
	}
	s := ns.src
	ctx, cancel := s.withTimeout(ctx)
	defer cancel()
	t, _ := s.dirTimes.byNode.Get(id)
	t.checked = time.Now()
	if !s.originDown() {
		objstore.UntilOutage(ctx, s.Origin, nil, func(ctx context.Context) {
			s.Stats.Heads.Add(1)
			modTime, err := objstore.DirTime(ctx, s.Metadata, s.query(s.maxAge.entry, true), d.Prefix)
			if err == nil {
				t.modTime = modTime
			}
		})
	}
	if !errors.Is(ctx.Err(), context.Canceled) { // after a signal, the next caller asks again
		s.dirTimes.byNode.Add(id, t)
	}
	return ns.Stat(id)
}
