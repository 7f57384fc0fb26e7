package namespace

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// maxKnownTreeNames is the size up to which ListTree answers from the known names. The pages of a larger tree are
	// nearly all full, so that listing it costs about 1% of reading it.
	maxKnownTreeNames = 8 * pageNames
	// sharedPageAge lets all passes over a large tree, on all nodes, share one listing.
	sharedPageAge = 10 * time.Minute
)

// ListTree returns one page of the non-empty objects below the directory with the given key prefix, and the token for
// the next page. Pass an empty token to start. The returned token is empty after the last page. The result may be
// outdated, which is harmless for prefetching: a changed object merely fails to download. Errors come from
// Config.Metadata.
func (ns *Namespace) ListTree(ctx context.Context, prefix, token string) ([]chunk.Object, string, error) {
	s := ns.src
	maxAge := sharedPageAge
	if token == "" {
		maxAge = DefaultTTL
		known := knownTree{src: s}
		complete := false
		_ = dirlog.CatchFault(func() error { // after a fault, the origin has the names
			complete = known.add(s.knownDir(prefix))
			return nil
		})
		if complete {
			slices.SortFunc(known.objects, func(a, b chunk.Object) int { return cmp.Compare(a.Key, b.Key) })
			return known.objects, "", nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	s.Stats.ListPages.Add(1)
	query := objstore.Query{Bucket: s.Bucket, MaxAge: maxAge} // no program sees the page, so it may predate a change
	page, _, err := s.Metadata.List(ctx, query, objstore.ListRequest{Prefix: prefix, Token: token})
	var objects []chunk.Object
	for _, info := range page.Objects {
		if info.ETag != "" && info.Size > 0 && !tree.IsInternal(strings.TrimPrefix(info.Key, prefix)) {
			objects = append(objects, s.Bucket.Object(info))
		}
	}
	return objects, page.Next, err
}

// knownDir returns the directory with the given key prefix, or nil if the mount has not entered it.
func (s *source) knownDir(prefix string) *dirlog.Dir {
	d := s.Store.Root()
	for d != nil && d.Prefix != prefix {
		name, _, _ := strings.Cut(strings.TrimPrefix(prefix, d.Prefix), "/")
		sub, ok := findDir(d, s.Rules.DirName(name))
		if !ok {
			return nil
		}
		d = s.Store.Known(d.NodeID(sub.index))
	}
	return d
}

// A knownTree collects the objects of a small tree whose directories have all been listed.
type knownTree struct {
	src     *source
	names   int
	objects []chunk.Object
}

// add collects the objects below d, which may be nil. It returns false if some are unknown, or there are too many.
func (t *knownTree) add(d *dirlog.Dir) bool {
	if d == nil || time.Since(d.Listed()) > max(sharedPageAge, t.src.maxAge.entry) {
		return false
	}
	t.names += d.Records()
	if t.names > maxKnownTreeNames {
		return false
	}
	for i := range d.Indexes {
		switch v := d.View(i, false); {
		case d.Current(i) != i, tree.IsInternal(string(v.Name)):
		case v.Kind == tree.Dir && !t.add(t.src.Store.Known(d.NodeID(i))):
			return false
		case v.Kind == tree.File && !v.NoETag && v.Size > 0:
			t.objects = append(t.objects, t.src.object(ref{d, i}))
		}
	}
	return true
}
