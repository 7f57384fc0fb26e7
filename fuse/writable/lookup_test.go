package writable

import (
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/fuse/tree"
)

// laterBackend is a backend that uploads in the background.
type laterBackend struct {
	Backend
	immediate
}

func TestReconcile(t *testing.T) {
	node := func(a attrs) state {
		a.ID = 2
		return state{attrs: a, version: "old"}
	}
	file := func(etag string, size int64) *entry {
		return &entry{Entry: tree.Entry{Kind: tree.File, ETag: etag, Size: size}}
	}
	link := func(etag string) *entry { return &entry{Entry: file(etag, 1).Entry, linkTarget: "target"} }
	stored := node(attrs{StoredSize: 1})
	open := node(attrs{StoredSize: 1, Writing: true})
	for name, c := range map[string]struct {
		node        state
		e           *entry
		writeBehind bool
		want        resolution
	}{
		"unsaved changes":        {node(attrs{Dirty: true}), file("new", 1), false, keepNode},
		"no request":             {stored, nil, false, keepNode},
		"same file":              {stored, file("old", 1), false, refreshNode},
		"same link":              {node(attrs{StoredSize: 1, Mode: syscall.S_IFLNK}), link("old"), false, refreshNode},
		"file is a link":         {stored, link("old"), false, replaceNode},
		"first lookup":           {state{}, file("", 0), false, replaceNode},
		"new lock file":          {node(attrs{}), file("new", 0), false, adoptVersion},
		"filled":                 {node(attrs{}), file("new", 1), false, replaceNode},
		"emptied":                {stored, file("new", 0), false, replaceNode},
		"overwritten":            {stored, file("new", 1), true, replaceNode},
		"open, perhaps uploaded": {open, file("new", 1), true, keepNode},
		"open, overwritten":      {open, file("new", 1), false, replaceNode},
		"open, resized":          {open, file("new", 2), true, replaceNode},
		"open, now a link":       {open, link("new"), true, replaceNode},
		"open, deleted":          {node(attrs{Writing: true}), &entry{}, true, removeNode},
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
		"stored":   func(s *state) { s.version = "new" },
		"failed":   func(s *state) { s.Failed = true },
	} {
		now := stored
		change(&now)
		if got := reconcile(stored, now, file("old", 1), new(Config)); got != repeatLookup {
			t.Errorf("%s during the request: got %d, want another lookup", name, got)
		}
	}
}
