package namespace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	testTTL       = 10 * time.Second
	testTimeout   = time.Minute
	testMaxStale  = time.Hour
	detectionTime = 2 * time.Second // of an outage
)

// faults describes how a fakeOrigin misbehaves.
type faults struct {
	latency    time.Duration
	age        time.Duration // reported for all responses
	err        error
	listErr    error
	down       bool                     // probes fail too
	pages      map[string]objstore.Page // scripted responses by token
	pageSize   int
	unsorted   bool
	stale      *objstoretest.Mem // serves existing keys to queries that allow it
	emptyPages int               // precede the first page
}

var down = faults{latency: 24 * time.Hour}

// A fakeOrigin implements objstore.Metadata without caching.
type fakeOrigin struct {
	*objstoretest.Mem
	faults       atomic.Pointer[faults]
	heads, lists atomic.Int64
	state        objstoretest.OriginState
	skew         time.Duration // of its clock
}

func (o *fakeOrigin) set(f faults) { o.faults.Store(&f) }

func (o *fakeOrigin) delay(ctx context.Context) (*faults, error) {
	f := o.faults.Load()
	select {
	case <-time.After(f.latency):
		return f, f.err
	case <-time.After(testTimeout):
	case <-ctx.Done():
	}
	return f, objstore.ErrUnavailable
}

func (o *fakeOrigin) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	if stale := o.faults.Load().stale; stale != nil && q.AllowStale {
		if info, err := stale.Head(ctx, key); err == nil {
			return info, time.Hour, nil
		}
	}
	o.heads.Add(1)
	f, err := o.delay(ctx)
	if err != nil {
		return objstore.Info{}, 0, err
	}
	info, err := o.Mem.Head(ctx, key)
	info.ModTime = info.ModTime.Add(o.skew)
	return info, f.age, err
}

func (o *fakeOrigin) List(ctx context.Context, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	if stale := o.faults.Load().stale; stale != nil && q.AllowStale {
		if page, _ := stale.List(ctx, req); len(page.Objects)+len(page.Prefixes) > 0 {
			return page, time.Hour, nil
		}
	}
	o.lists.Add(1)
	f, err := o.delay(ctx)
	err = cmp.Or(err, f.listErr)
	if err != nil {
		return objstore.Page{}, 0, err
	}
	if f.pages != nil {
		return f.pages[req.Token], 0, nil
	}
	if strings.Trim(req.Token, "*") == "" {
		if len(req.Token) < f.emptyPages {
			return objstore.Page{Next: req.Token + "*"}, f.age, nil
		}
		req.Token = ""
	}
	req.Limit = cmp.Or(req.Limit, f.pageSize)
	page, err := o.Mem.List(ctx, req)
	page.Clock = objstore.ClockAt(time.Now().Add(o.skew))
	for i := range page.Objects {
		page.Objects[i].ModTime = page.Objects[i].ModTime.Add(o.skew)
	}
	if f.unsorted {
		slices.SortFunc(page.Objects, func(a, b objstore.Info) int { return cmp.Compare(filepath.Base(a.Key), filepath.Base(b.Key)) })
	}
	return page, f.age, err
}

// A fixture is a Namespace on a fakeOrigin inside a synctest bubble.
type fixture struct {
	*testing.T
	ns     *Namespace
	origin *fakeOrigin
}

func run(t *testing.T, mode Mode, keys []string, test func(f fixture)) {
	runWithBudget(t, nil, mode, keys, test)
}

func runWithBudget(t *testing.T, g *budget.Group, mode Mode, keys []string, test func(f fixture)) {
	synctest.Test(t, func(t *testing.T) {
		o := &fakeOrigin{Mem: objstoretest.NewMem()}
		o.set(faults{})
		o.state.Delay = detectionTime
		o.state.Failing = func() bool { return o.faults.Load().latency == down.latency || o.faults.Load().down }
		for _, key := range keys {
			o.Put(key, []byte("x"))
		}
		time.Sleep(time.Hour) // the first sight of a new file counts as a change
		store, err := dirlog.Create(t.TempDir(), "test", "", time.Now(), dirlog.Spill{Accounts: g}, func(err error) { t.Error(err) })
		if err != nil {
			t.Fatal(err)
		}
		defer store.Close()
		ns := New(Config{
			Bucket:   objstore.Bucket{Name: "bucket"},
			Metadata: o, Store: store, Consistency: Consistency{mode, testTTL}, Timeout: testTimeout,
			Stats: new(Stats), Logger: slog.New(slog.DiscardHandler),
			Origin: &o.state, MaxStale: testMaxStale,
		})
		defer ns.Close()
		test(fixture{t, ns, o})
	})
}

func numbered(format string, n int) []string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf(format, i)
	}
	return names
}

func (f fixture) lookup(dir uint64, name string) Entry {
	f.Helper()
	e, err := f.ns.Lookup(f.Context(), dir, name)
	if err != nil {
		f.Errorf("Lookup(%q): %v", name, err)
	}
	return e
}

func (f fixture) wantExists(dir uint64, name string, want bool) {
	f.Helper()
	if got := f.lookup(dir, name).ID != 0; got != want {
		f.Errorf("%q exists = %v, want %v", name, got, want)
	}
}

func (f fixture) wantLookupError(dir uint64, name string, want error) {
	f.Helper()
	if _, err := f.ns.Lookup(f.Context(), dir, name); !errors.Is(err, want) {
		f.Errorf("Lookup(%q) error = %v, want %v", name, err, want)
	}
}

func (f fixture) wantOpen(id uint64, want error) {
	f.Helper()
	if err := f.ns.CheckOpen(f.Context(), id, nil); !errors.Is(err, want) {
		f.Errorf("CheckOpen error = %v, want %v", err, want)
	}
}

func (f fixture) readDir(dir uint64) (all []DirEntry, err error) {
	var c Cursor
	for pos := uint32(0); ; pos = all[len(all)-1].Next {
		if err := f.ns.WaitDir(f.Context(), &c, dir, pos); err != nil {
			return all, err
		}
		n := len(all)
		err := f.ns.ReadDir(f.Context(), &c, dir, pos, func(e DirEntry) bool {
			all = append(all, e)
			return true
		})
		if err != nil || len(all) == n {
			return all, err
		}
	}
}

func (f fixture) wantList(dir uint64, want ...string) {
	f.Helper()
	all, err := f.readDir(dir)
	var got []string
	for _, e := range all {
		got = append(got, e.Name)
	}
	if err != nil || !slices.Equal(got, want) {
		f.Errorf("ReadDir = %q, %v; want %q", got, err, want)
	}
}

// takes checks the duration of op in virtual time.
func (f fixture) takes(want time.Duration, op func()) {
	f.Helper()
	start := time.Now()
	op()
	if got := time.Since(start); got < want || got > want+500*time.Millisecond {
		f.Errorf("took %v, want %v", got, want)
	}
}

func TestResponseAgeShortensTTL(t *testing.T) {
	run(t, ModeTTL, []string{"f"}, func(f fixture) {
		f.origin.set(faults{age: testTTL - time.Second})
		f.lookup(RootID, "f")
		if got, _ := f.ns.resolver.last(f.ns.src.Store.Root(), "f"); got.ttl != time.Second {
			f.Errorf("TTL = %v, want 1s", got.ttl)
		}
	})
}

func TestLookupSkipsEmptyPages(t *testing.T) {
	for pages, want := range map[int]bool{0: true, 1: true, 7: true, maxEmptyPages: false} {
		run(t, ModeTTL, []string{"d/f"}, func(f fixture) {
			f.origin.set(faults{emptyPages: pages})
			if e, err := f.ns.Lookup(f.Context(), RootID, "d"); (err == nil) != want || (want && e.Kind != tree.Dir) {
				f.Errorf("Lookup after %d empty pages = %+v, %v", pages, e, err)
			}
		})
	}
}

func TestLookupRacesWithEndOfListing(t *testing.T) {
	dirs := numbered("%d", 300)
	run(t, ModeTTL, numbered("%d/f", len(dirs)), func(f fixture) {
		for _, name := range dirs {
			d := f.lookup(RootID, name).ID
			var wg sync.WaitGroup
			wg.Go(func() { f.wantList(d, "f") })
			for range 200 {
				if e, ok := f.ns.TryLookup(d, "f"); ok && e.ID == 0 {
					f.Error("existing file reported missing")
				}
				runtime.Gosched()
			}
			wg.Wait()
		}
	})
}

func TestResolve(t *testing.T) {
	run(t, ModeTTL, []string{"d/f"}, func(f fixture) {
		for _, path := range []string{"", ".", "..", "d", "d/", "d/..", "/d/f", "d/f/x", "d//f"} {
			if obj, err := f.ns.Resolve(f.Context(), path, QueryAlways); !errors.Is(err, objstore.ErrNotExist) {
				f.Errorf("Resolve(%q) = %q, %v; want ErrNotExist", path, obj.Key, err)
			}
		}
		f.wantList(f.lookup(RootID, "d").ID, "f")
		time.Sleep(2 * testTTL)
		f.origin.Put("d/new", nil)
		for _, tt := range []struct {
			path   string
			effort Effort
			want   string
		}{{"d/new", QueryNever, ""}, {"d/new", QueryIfUnlisted, ""}, {"d/f", QueryNever, "d/f"}, {"d/new", QueryAlways, "d/new"}} {
			if obj, err := f.ns.Resolve(f.Context(), tt.path, tt.effort); obj.Key != tt.want {
				f.Errorf("Resolve(%q, %d) = %q, %v; want %q", tt.path, tt.effort, obj.Key, err, tt.want)
			}
		}
	})
}

func TestUnsortedListingKeepsDirectoryID(t *testing.T) {
	run(t, ModeTTL, []string{"a/f"}, func(f fixture) {
		id := f.lookup(RootID, "a").ID
		f.origin.set(faults{pages: map[string]objstore.Page{
			"":  {Objects: []objstore.Info{{Key: "a", ETag: "e"}, {Key: "z", ETag: "e"}}, Next: "2"},
			"2": {Prefixes: []string{"a/"}},
		}})
		f.wantList(RootID, "a", "z")
		if got := f.lookup(RootID, "a").ID; got != id {
			f.Errorf("directory ID changed from %d to %d", id, got)
		}
	})
}

func TestMissingNamesShareNodeBudget(t *testing.T) {
	node := budgettest.Group(budget.Memory, 2*missingBytes)
	for range 2 { // closing the first namespace returns its share
		run(t, ModeImmutable, nil, func(f fixture) {
			f.ns.src.Missing = node.Account(budget.Memory)
			for _, name := range numbered("missing-%d", 5) {
				if _, err := f.ns.resolver.discover(f.Context(), f.ns.src.Store.Known(RootID), name, testTTL); err != nil {
					f.Fatal(err)
				}
			}
			if got := f.ns.src.missing.Len(); got != 2 {
				f.Errorf("cached %d missing names, want 2", got)
			}
		})
	}
}
