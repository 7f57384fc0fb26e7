package writable

import (
	"context"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

// laterBackend is a backend that uploads in the background.
type laterBackend struct {
	Backend
	immediate
}

func TestReconcile(t *testing.T) {
	node := func(a attrs) state {
		a.ID = 2
		return state{attrs: a, version: versionOf("old")}
	}
	file := func(etag string, size int64) *entry {
		return &entry{Kind: tree.File, ETag: etag, Size: size}
	}
	link := func(etag string) *entry { return &entry{Entry: file(etag, 1).Entry, linkTarget: "target"} }
	stored := node(attrs{StoredSize: 1})
	unsaved := node(attrs{})
	unsaved.content = contentChanged
	open := node(attrs{StoredSize: 1, Writing: true})
	for name, c := range map[string]struct {
		node        state
		e           *entry
		writeBehind bool
		want        resolution
	}{
		"unsaved changes":   {unsaved, file("new", 1), false, keepNode},
		"no request":        {stored, nil, false, keepNode},
		"same file":         {stored, file("old", 1), false, refreshNode},
		"same link":         {node(attrs{StoredSize: 1, Mode: syscall.S_IFLNK}), link("old"), false, refreshNode},
		"file is a link":    {stored, link("old"), false, replaceNode},
		"first lookup":      {state{}, file("", 0), false, replaceNode},
		"new lock file":     {node(attrs{}), file("new", 0), false, adoptVersion},
		"filled":            {node(attrs{}), file("new", 1), false, replaceNode},
		"emptied":           {stored, file("new", 0), false, replaceNode},
		"overwritten":       {stored, file("new", 1), true, replaceNode},
		"open, same size":   {open, file("new", 1), true, replaceNode},
		"open, overwritten": {open, file("new", 1), false, replaceNode},
		"open, resized":     {open, file("new", 2), true, replaceNode},
		"open, now a link":  {open, link("new"), true, replaceNode},
		"open, deleted":     {node(attrs{Writing: true}), &entry{}, true, removeNode},
	} {
		var cfg Config
		if c.writeBehind {
			cfg.Backend = laterBackend{}
		}
		if got := reconcile(c.node, c.node, c.e, &cfg); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
	for name, change := range map[string]func(*state){
		"replaced": func(s *state) { s.ID++ },
		"stored":   func(s *state) { s.version = versionOf("new") },
		"failed":   func(s *state) { s.content = contentLost },
	} {
		now := stored
		change(&now)
		if got := reconcile(stored, now, file("old", 1), new(Config)); got != repeatLookup {
			t.Errorf("%s during the request: got %d, want another lookup", name, got)
		}
	}
}

// A countingBucket counts its requests. It is also a cluster in which no directory is ever removed.
type countingBucket struct {
	objects  *objstoretest.Mem
	requests atomic.Int64
}

func (*countingBucket) Generation(context.Context) uint64            { return 1 }
func (*countingBucket) Advance(context.Context)                      {}
func (*countingBucket) DirGeneration(context.Context, string) uint64 { return 1 }
func (*countingBucket) AdvanceDir(context.Context, string)           {}

func (b *countingBucket) Head(ctx context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	b.requests.Add(1)
	info, err := b.objects.Head(ctx, key)
	return info, 0, err
}

func (b *countingBucket) List(
	ctx context.Context, _ objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	b.requests.Add(1)
	page, err := b.objects.List(ctx, req)
	return page, 0, err
}

// newResolver returns a resolver that has the given hints about key.
func newResolver(t *testing.T, b *countingBucket, key, hints string) resolver {
	has := func(hint string) bool { return strings.Contains(hints, hint) }
	c := &core{nodes: new(table), scans: newScans(nil), inspections: make(process.Limiter, 1)}
	c.cfg = Config{Bucket: objstore.Bucket{Name: "b"}, Metadata: b, Cluster: b}
	c.cfg.Context = func(*gofuse.InHeader) context.Context { return t.Context() }
	c.origin = origin{&c.cfg}
	r := resolver{c, new(listings), new(siblings), func(uint32) bool { return has("unlinking") }}
	if has("listed") {
		e := tree.Entry{Name: key, Kind: tree.File, ETag: "e"}
		if has("as a link") {
			e.Size = objstore.LinkBytes
		}
		r.listings.byDir = map[uint64]uint64{0: 0}
		r.listings.byHandle = map[uint64][]listed{0: {{Entry: e, offset: offsetOf(key)}}}
	}
	if has("sibling") {
		r.siblings.listedAt = time.Now()
		r.siblings.files = map[string]objstore.Info{key: {ETag: "e"}}
	}
	if has("restore") {
		r.siblings.found = lookupsBeforeListing
	}
	if has("file system") {
		c.cfg.Bucket.Name = ""
	}
	if has("confirmed") {
		c.nodes.byID = map[uint64]*node{2: {confirmed: confirmation{generation: 1, at: time.Now()}}}
	}
	return r
}

func TestRequestsOfALookup(t *testing.T) {
	failed := attrs{ID: 2, Written: true}
	dir := attrs{ID: 2, Mode: syscall.S_IFDIR}
	for _, c := range []struct {
		key, hints, version string
		known               attrs
		content             contentState
		requests            int64
		keepsNode           bool
	}{
		{key: "file", requests: 2},
		{key: "file", known: attrs{ID: 2}, content: contentChanged, keepsNode: true},
		{key: "file", hints: "unlinking, listed"},
		{key: "file", hints: "unlinking, listed as a link", requests: 2},
		{key: "file", hints: "unlinking, listed", known: attrs{ID: 2, Written: true}, keepsNode: true},
		{key: "file", hints: "unlinking, listed", known: attrs{ID: 2, Writing: true}, keepsNode: true},
		{key: "file", hints: "unlinking, listed", known: failed, content: contentLost},
		{key: "file", hints: "unlinking", known: failed, content: contentLost, requests: 1},
		{key: "file", hints: "sibling", requests: 1},
		{key: "file", hints: "restore", requests: 3},
		{key: "file", hints: "restore", known: attrs{ID: 2}, requests: 1},
		{key: "file", hints: "restore, file system", requests: 2},
		{key: "dir", hints: "unlinking, listed", known: dir, requests: 1},
		{key: "dir", hints: "sibling, confirmed", known: dir, keepsNode: true},
		{key: "dir", hints: "sibling", requests: 5}, // two lookups, and the search for its time
		{key: "missing", hints: "restore, unlinking", requests: 2},
		{key: "missing", known: failed, content: contentLost, requests: 2},
		{key: "missing", hints: "unlinking", known: failed, content: contentLost, requests: 2, keepsNode: true},
		{key: "missing", hints: "unlinking", known: failed, content: contentLost, version: "e", requests: 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			b := &countingBucket{objects: objstoretest.NewMem()}
			b.objects.Put("file", []byte{1})
			b.objects.Put("dir/sub/file", []byte{1})
			known := state{attrs: c.known, version: versionOf(c.version), content: c.content}
			e, _, err := newResolver(t, b, c.key, c.hints).query(new(gofuse.InHeader), c.key, known)
			if err != nil || (e == nil) != c.keepsNode || b.requests.Load() != c.requests {
				t.Errorf("%+v: got %+v, %v after %d requests", c, e, err, b.requests.Load())
			}
		})
	}
}
