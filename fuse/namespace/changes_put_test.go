package namespace

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/tree"
)

func TestWatermarkCovers(t *testing.T) {
	mark := &watermark{others: time.Unix(100, 0), settles: time.Unix(102, 0)}
	for _, c := range []struct {
		written, now int64
		want         bool
	}{
		{99, 103, true},
		{101, 103, false},
		{99, 101, false}, // the kernel may still have older entries
		{10, 101, true},  // but none as old as that
	} {
		if got := mark.covers(time.Unix(c.written, 0), time.Unix(c.now, 0), time.Minute); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

// A putResult says how put has classified a record.
type putResult struct{ hidden, batched, late bool }

func TestPutFindsChanges(t *testing.T) {
	file := func(name, etag string, size int64) tree.Entry {
		return tree.Entry{Name: name, Kind: tree.File, ETag: etag, Size: size, ModTime: time.Unix(1, 0)}
	}
	type entries = []tree.Entry
	hidden, batched := putResult{hidden: true}, putResult{batched: true}
	for name, c := range map[string]struct {
		puts                entries
		listed, sought, old bool // the directory was listed; the name was missing; the responses are old
		untracked           bool
		want                putResult
	}{
		"old file":       {puts: entries{file("a", "x", 1)}},
		"same file":      {puts: entries{file("a", "x", 1), file("a", "x", 1)}},
		"undated file":   {puts: entries{{Name: "a", Kind: tree.File, ETag: "x"}}, want: hidden},
		"directory":      {puts: entries{{Name: "a", Kind: tree.Dir}}},
		"not in listing": {puts: entries{file("a", "x", 1)}, listed: true, want: hidden},
		"was missing":    {puts: entries{file("a", "x", 1)}, sought: true, want: hidden},
		"overwritten":    {puts: entries{file("a", "x", 1), file("a", "y", 1)}, want: hidden},
		"untracked":      {puts: entries{file("a", "x", 1), file("a", "y", 1)}, untracked: true},
		"resized":        {puts: entries{file("a", "", 1), file("a", "x", 2)}, want: hidden},
		"ETag":           {puts: entries{file("a", "", 1), file("a", "x", 1)}},
		"ETag of change": {puts: entries{file("a", "", 1), file("a", "x", 1)}, listed: true, want: hidden},
		"ETag of sample": {puts: entries{file("1", "", 1), file("1", "x", 1)}, listed: true, want: batched},
		"changed sample": {puts: entries{file("1", "x", 1), file("1", "y", 1)}, want: hidden},
		"late":           {puts: entries{file("a", "x", 1)}, old: true, want: putResult{late: true}},
		"late ETag":      {puts: entries{file("a", "", 1), file("a", "x", 1)}, old: true},
	} {
		mode := ModeAuto
		if c.untracked {
			mode = ModeTTL
		}
		run(t, mode, nil, func(f fixture) {
			s, d := f.ns.src, stateOf(f.ns.src.Store.Root())
			d.mu.Lock()
			defer d.mu.Unlock()
			d.history.allKnown = c.listed
			at, gen := time.Now(), d.log.Generation()
			d.listed = at
			if c.sought {
				s.missing.Add(missingKey{d.log, gen, "a"}, at)
			}
			if c.old {
				at = s.changes.current().at.Add(-time.Second)
			}
			var got putResult
			for _, e := range c.puts {
				i, err := s.put(d, e, at, gen)
				if err != nil {
					f.Fatal(err)
				}
				got = putResult{d.history.hides(i), d.history.batchOf(i) != nil, d.history.late.has(i)}
			}
			expired := d.listed.Before(s.changes.current().at)
			if got != c.want || expired != c.old {
				f.Errorf("%s: got %+v, want %+v; the listing has expired: %t", name, got, c.want, expired)
			}
			if n, _ := s.samples.seen.Get(fileType([]byte("1"))); (n == 1) != (c.puts[0].Name == "1") {
				f.Errorf("%s: counted %d samples", name, n)
			}
		})
	}
}
