package namespace

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

var (
	histories   = flag.Int("histories", 40, "number of histories in TestReadsDoNotGoBackInTime")
	historySeed = flag.Uint64("seed", 0, "seed of its first history; 0 chooses one")
)

// A write creates, replaces or deletes a key. Writes are numbered from 1, and an object's size is that number.
type write struct {
	key     string
	deletes bool
}

// A modelBucket remembers the order of its writes. It answers like the metadata cache of a cluster: after a random
// delay, possibly from an earlier response, and with a clock of its own.
type modelBucket struct {
	objects *objstoretest.Mem
	skew    time.Duration

	mu     sync.Mutex
	rng    *rand.Rand
	writes []write
	cached map[objstore.ListRequest]modelResponse // a HEAD has only a Token, its key
}

type modelResponse struct {
	requested time.Time
	page      objstore.Page
	info      objstore.Info
	err       error
}

func (b *modelBucket) intN(n int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.rng.IntN(n)
}

func (b *modelBucket) apply(w write) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.writes = append(b.writes, w)
	if w.deletes {
		b.objects.Delete(w.key)
	} else {
		b.objects.Put(w.key, make([]byte, len(b.writes)))
	}
}

func (b *modelBucket) travel(ctx context.Context) error {
	limit := []int{10, 50, 50, 50, 100, 100, 100, 2000}[b.intN(8)]
	return backoff.Sleep(ctx, time.Duration(1+b.intN(limit))*time.Millisecond)
}

func (b *modelBucket) respond(ctx context.Context, q objstore.Query, req objstore.ListRequest, isHead bool) (modelResponse, error) {
	b.mu.Lock()
	r, ok := b.cached[req]
	b.mu.Unlock()
	if ok && time.Since(r.requested) < q.MaxAge {
		return r, r.err
	}
	r = modelResponse{requested: time.Now()}
	if err := b.travel(ctx); err != nil {
		return r, err
	}
	if isHead {
		r.info, r.err = b.objects.Head(ctx, req.Token)
		r.info.ModTime = r.info.ModTime.Add(b.skew)
	} else {
		r.page, r.err = b.objects.List(ctx, req)
		r.page.Clock = objstore.ClockAt(time.Now().Truncate(time.Second).Add(b.skew))
		for i := range r.page.Objects {
			r.page.Objects[i].ModTime = r.page.Objects[i].ModTime.Add(b.skew)
		}
	}
	if err := b.travel(ctx); err != nil {
		return r, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cached[req] = r
	return r, r.err
}

func (b *modelBucket) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	r, err := b.respond(ctx, q, objstore.ListRequest{Token: key}, true)
	return r.info, time.Since(r.requested), err
}

func (b *modelBucket) List(ctx context.Context, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	if req.Limit == 0 {
		req.Limit = 5
	}
	r, err := b.respond(ctx, q, req, false)
	return r.page, time.Since(r.requested), err
}

// had reports whether key has had a version, or none if that is 0, at some time since the given write. For a directory,
// whose key ends in a slash, the version is 1.
func (b *modelBucket) had(key string, version, since int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	versions := make(map[string]int)
	for i, w := range b.writes {
		delete(versions, w.key)
		if !w.deletes && (w.key == key || (strings.HasSuffix(key, "/") && strings.HasPrefix(w.key, key))) {
			versions[w.key] = i + 1
		}
		current := versions[key]
		if strings.HasSuffix(key, "/") {
			current = min(1, len(versions))
		}
		if i+1 >= since && current == version {
			return true
		}
	}
	return false
}

// nextDeletion returns the first write after the given one that deletes key, or 0.
func (b *modelBucket) nextDeletion(key string, after int) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := slices.Index(b.writes[after:], write{key, true}); i >= 0 {
		return after + i + 1
	}
	return 0
}

// A modelKernel makes system calls on a mount, caches entries for as long as the mount allows, and checks each answer.
type modelKernel struct {
	fixture
	bucket *modelBucket
	seed   uint64

	mu      sync.Mutex
	entries map[string]cachedEntry // by path
	sought  map[string]int         // the first write after a lookup has failed to find each file
	exempt  bool                   // the files below data/ are among hundreds of samples
	newest  int                    // the latest write that a call has shown
	known   map[string]int         // the latest version of each file that a call has shown
}

type cachedEntry struct {
	Node
	expires time.Time
}

func (k *modelKernel) cache(path string, e Entry) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.entries[path] = cachedEntry{e.Node, time.Now().Add(e.TTL)}
}

func (k *modelKernel) resolve(name string) (Node, error) {
	if name == "." {
		return Node{ID: RootID}, nil
	}
	parent, err := k.resolve(path.Dir(name))
	if parent.ID == 0 {
		return Node{}, err
	}
	k.mu.Lock()
	cached := k.entries[name]
	k.mu.Unlock()
	if cached.ID != 0 && time.Now().Before(cached.expires) {
		return cached.Node, nil
	}
	e, ok := k.ns.TryLookup(parent.ID, path.Base(name))
	if !ok {
		e, err = k.ns.Lookup(k.Context(), parent.ID, path.Base(name))
	}
	k.cache(name, e)
	if err == nil && e.ID == 0 {
		k.bucket.mu.Lock()
		next := len(k.bucket.writes) + 1
		k.bucket.mu.Unlock()
		k.mu.Lock()
		k.sought[name] = cmp.Or(k.sought[name], next)
		k.mu.Unlock()
	}
	return e.Node, err
}

// begin returns the write that the answer to a call must include.
func (k *modelKernel) begin() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.newest
}

// isNewSample reports whether the mount may show a version without counting it as a change. k.mu must be held.
func (k *modelKernel) isNewSample(key string, version int) bool {
	known := k.known[key]
	overwrites := known > 0 && known < version && k.bucket.nextDeletion(key, known) == 0
	awaited := k.sought[key] > 0 && k.sought[key] <= version
	return k.exempt && strings.HasPrefix(key, "data/") && !overwrites && !awaited
}

// answer checks the version that a call has found for a key.
func (k *modelKernel) answer(call, key string, version, since int) {
	if !k.bucket.had(key, version, since) {
		k.Errorf("-seed %d: %s found version %d of %s after write %d was shown", k.seed, call, version, key, since)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	switch {
	case strings.HasSuffix(key, "/"):
	case version > 0 && call != "open" && k.isNewSample(key, version):
		k.known[key] = max(k.known[key], version)
	case version > 0:
		k.newest = max(k.newest, version)
		k.known[key] = max(k.known[key], version)
	case k.known[key] > 0 && k.known[key] <= since:
		k.newest = max(k.newest, k.bucket.nextDeletion(key, k.known[key]))
	}
}

func (k *modelKernel) statDir(dir string) {
	since := k.begin()
	if n, err := k.resolve(dir); err == nil {
		k.answer("stat", dir+"/", int(min(1, n.ID)), since)
	}
}

func (k *modelKernel) stat(key string) {
	since := k.begin()
	if n, err := k.resolve(key); err == nil {
		k.answer("stat", key, int(n.Size), since)
	}
}

func (k *modelKernel) open(key string) {
	since := k.begin()
	n, err := k.resolve(key)
	if n.ID != 0 && !k.ns.TryOpen(n.ID) {
		err = k.ns.CheckOpen(k.Context(), n.ID, nil)
	}
	switch {
	case err == nil:
		k.answer("open", key, int(n.Size), since)
	case errors.Is(err, objstore.ErrNotExist):
		k.answer("open", key, 0, since)
	case !errors.Is(err, ErrStale):
		k.Errorf("-seed %d: open %s: %v", k.seed, key, err)
	}
}

func (k *modelKernel) list(dir string, keys []string) {
	since := k.begin()
	n, err := k.resolve(dir)
	if n.ID == 0 {
		return
	}
	versions := make(map[string]int)
	var c Cursor
	for pos, more := uint32(0), true; more && err == nil; {
		more = false
		err = k.ns.WaitDir(k.Context(), &c, n.ID, pos)
		if err != nil {
			break
		}
		err = k.ns.ReadDir(k.Context(), &c, n.ID, pos, func(e DirEntry) bool {
			k.cache(path.Join(dir, e.Name), e.Entry)
			if e.Kind == tree.File {
				versions[path.Join(dir, e.Name)] = int(e.Size)
			}
			pos, more = e.Next, true
			return true
		})
	}
	if err != nil {
		k.Errorf("-seed %d: list %s: %v", k.seed, dir, err)
		return
	}
	for _, key := range keys {
		if path.Dir(key) == dir {
			k.answer("listing", key, versions[key], since)
		}
	}
}

// SEMANTICS F10: Reads do not go back in time. Once a read-only mount has shown a version of a file, or that a file
// is gone, every later `open`, `stat` and listing on that mount is at least as new as that change.
func TestReadsDoNotGoBackInTime(t *testing.T) {
	first := *historySeed
	if first == 0 {
		first = rand.Uint64N(1 << 32)
	}
	t.Logf("-seed %d", first)
	for seed := first; seed < first+uint64(*histories) && !t.Failed(); seed++ {
		mode := []Mode{ModeAuto, ModeAuto, ModeAuto, ModeOpen}[seed%4]
		run(t, mode, nil, func(f fixture) { runHistory(f, mode, seed) })
	}
}

func runHistory(f fixture, mode Mode, seed uint64) {
	b := &modelBucket{
		objects: objstoretest.NewMem(), rng: rand.New(rand.NewPCG(seed, 0)),
		cached: make(map[objstore.ListRequest]modelResponse),
	}
	b.skew = time.Duration(b.intN(3)-1) * 3 * time.Hour
	keys := slices.Concat([]string{"index", "meta/shape", "meta/done"}, below("data/", grid(1+b.intN(8), 1+b.intN(8))))
	for i := 3; i < len(keys); i++ {
		keys[i] += ".jpg"
	}
	randomKey := func() string { return keys[b.intN(len(keys))] }
	for range len(keys) {
		b.apply(write{key: randomKey()})
	}
	time.Sleep(time.Duration(b.intN(100)) * time.Second)
	src := f.ns.src
	src.Metadata = b
	src.maxAge = Consistency{Mode: mode}.policy()
	k := &modelKernel{fixture: f, bucket: b, seed: seed, entries: make(map[string]cachedEntry), known: make(map[string]int)}
	k.newest = len(b.writes) // nothing has cached an earlier state
	k.sought = make(map[string]int)
	k.exempt = mode == ModeAuto && b.intN(2) == 0
	if k.exempt {
		src.samples.seen.Add(fileType([]byte(path.Base(keys[3]))), minSimilarFiles)
	}
	actions := []func(){
		func() { b.apply(write{randomKey(), b.intN(3) == 0}) },
		func() { _, _, _ = b.Head(f.Context(), objstore.Query{}, randomKey()) }, // as another node would
		func() {
			req := objstore.ListRequest{Prefix: path.Dir(randomKey()) + "/", Delimiter: "/"}
			_, _, _ = b.List(f.Context(), objstore.Query{}, req)
		},
		func() { k.stat(randomKey()) },
		func() { k.open(randomKey()) },
		func() { k.statDir(path.Dir(keys[1+b.intN(len(keys)-1)])) },
		func() { k.list(path.Dir(randomKey()), keys) },
	}
	for range 12 {
		time.Sleep(time.Duration(b.intN([]int{100, 70_000}[b.intN(2)])) * time.Millisecond)
		if b.intN(10) == 0 {
			_ = f.ns.Invalidate(randomKey())
		}
		var programs sync.WaitGroup
		for range 1 + b.intN(8) {
			programs.Go(func() {
				for range b.intN(30) {
					actions[b.intN(len(actions))]()
					time.Sleep(time.Duration(b.intN(2)*b.intN(200)) * time.Millisecond)
				}
			})
		}
		programs.Wait()
	}
}

// The rule costs nothing until a program sees a change.
func TestOnlyChangesThatAreSeenCostRequests(t *testing.T) {
	keys := numbered("data/%d", 10)
	for _, skew := range []time.Duration{-time.Hour, 0, time.Hour} {
		run(t, ModeAuto, nil, func(f fixture) {
			f.origin.skew = skew
			for _, key := range slices.Concat(keys, []string{"data/log", "old/a", "old/b"}) {
				f.origin.Put(key, nil)
				time.Sleep(3 * time.Second)
			}
			data := f.lookup(RootID, "data").ID
			if _, err := f.readDir(data); err != nil {
				f.Fatal(err)
			}
			f.origin.Put("data/log", []byte("changed"))
			f.origin.Put("new", nil)
			time.Sleep(testTTL * 2 / 3)
			f.ns.walker.start(scope{stateOf(f.ns.src.Store.Known(data)), oneDir}, 1, need{})
			time.Sleep(time.Second)
			wantRequests := func(after string, want bool) {
				before := f.origin.heads.Load() + f.origin.lists.Load()
				f.lookupPath(keys[0])
				if sent := f.origin.heads.Load()+f.origin.lists.Load() > before; sent != want {
					f.Errorf("skew %v, after %s: requests sent = %t, want %t", skew, after, sent, want)
				}
			}
			wantRequests("a change that only a background listing has seen", false)
			f.takes(0, func() { f.lookupPath("old/b") })
			f.lookupPath("new")
			wantRequests("the first sight of files that are older than the listing", false)
			f.lookupPath("data/log")
			wantRequests("a change", true)
		})
	}
}

// A program polls one file, which changes between any two polls, beside a job.
func TestPolledFileCostsLittleAndIsReported(t *testing.T) {
	keys := grid(30, 100)
	runDataset(t, ModeAuto, append(keys, "heartbeat"), func(f fixture, d *dataset) {
		f.settle(d, keys[0])
		const minutes = 5
		var poller sync.WaitGroup
		poller.Go(func() {
			for version := range int64(60 * minutes) {
				d.write(2+version, "heartbeat")
				if _, err := f.read(d, "heartbeat"); err != nil {
					f.Error(err)
				}
				time.Sleep(time.Second)
			}
		})
		for range 2 * minutes {
			job{newRand(t), 8, 100}.epoch(f, d, keys)
		}
		poller.Wait()
		d.gets.Store(0)
		if bill := d.bill() / float64(2*minutes*len(keys)); bill > 0.15 {
			f.Errorf("bill = %.3f", bill)
		}
		if got := f.ns.Changing(); got != "heartbeat" {
			f.Errorf("the changing file is %q", got)
		}
		time.Sleep(repeatGap)
		if got := f.ns.Changing(); got != "" {
			f.Errorf("%q is still reported after it has stopped changing", got)
		}
	})
}

// Two polled files expire each other, so the mount sees changes all the time.
func TestConstantChangesCostAtMostTwoHeadsPerOpen(t *testing.T) {
	shorttest.Skip(t)
	keys := grid(100, 400)
	runDataset(t, ModeAuto, append(keys, "a", "b"), func(f fixture, d *dataset) {
		f.settle(d, keys[0])
		const seconds, rate = 100, 200
		var poller sync.WaitGroup
		poller.Go(func() {
			for version := range int64(seconds / 2) {
				d.write(2+version, "a", "b")
				_, _ = f.read(d, "a")
				_, _ = f.read(d, "b")
				time.Sleep(2 * time.Second)
			}
		})
		var some []string
		for _, i := range newRand(t).Perm(len(keys))[:seconds*rate] {
			some = append(some, keys[i])
		}
		job{newRand(t), 32, rate}.epoch(f, d, some)
		poller.Wait()
		d.gets.Store(0)
		lists := d.lists.Load()
		bill := d.bill() / float64(len(some))
		f.Logf("bill = %.2f with %d LIST requests", bill, lists)
		if bill > 2 {
			f.Error("want at most 2: a HEAD for each file, and as much again for listings that expire unused")
		}
	})
}
