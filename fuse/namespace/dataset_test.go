package namespace

import (
	"context"
	"math/rand/v2"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A dataset is a bucket with a fixed set of keys, which lists millions of them quickly. It also models the data
// cache and the grants of one identity.
type dataset struct {
	keys               []string       // sorted
	sizes              []atomic.Int64 // identify the versions; 0 for a deleted key
	cached, granted    []atomic.Bool
	denies             atomic.Bool
	gets, heads, lists atomic.Int64
}

const pageLatency = 100 * time.Millisecond

// runDataset runs a test on a mount with the default TTL.
func runDataset(t *testing.T, mode Mode, keys []string, test func(fixture, *dataset)) {
	n := len(keys)
	d := &dataset{
		keys: slices.Sorted(slices.Values(keys)), sizes: make([]atomic.Int64, n),
		cached: make([]atomic.Bool, n), granted: make([]atomic.Bool, n),
	}
	d.write(1, keys...)
	run(t, mode, nil, func(f fixture) {
		f.ns.src.Metadata = d
		f.ns.src.maxAge = Consistency{Mode: mode}.policy()
		test(f, d)
	})
}

func (f fixture) becomeTenant(d *dataset) {
	f.ns.src.Grants = d
	f.ns.src.AuthTTL = func() time.Duration { return time.Minute }
}

func (d *dataset) index(key string) int { return sort.SearchStrings(d.keys, key) }

func (d *dataset) write(size int64, keys ...string) {
	for _, key := range keys {
		d.sizes[d.index(key)].Store(size)
	}
}

func (d *dataset) info(i int) objstore.Info {
	return objstore.Info{Key: d.keys[i], Size: d.sizes[i].Load(), ETag: "e", ModTime: time.Unix(1, 0)}
}

func (d *dataset) Head(ctx context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	d.heads.Add(1)
	err := backoff.Sleep(ctx, latency)
	i, ok := slices.BinarySearch(d.keys, key)
	switch {
	case err != nil:
		return objstore.Info{}, 0, err
	case d.denies.Load():
		return objstore.Info{}, 0, objstore.ErrPermission
	case !ok || d.sizes[i].Load() == 0:
		return objstore.Info{}, 0, objstore.ErrNotExist
	}
	d.granted[i].Store(true)
	return d.info(i), 0, nil
}

func (d *dataset) List(ctx context.Context, _ objstore.Query, req objstore.ListRequest) (page objstore.Page, _ time.Duration, _ error) {
	d.lists.Add(1)
	count := 0
	for i := d.index(max(req.Prefix, req.Token)); i < len(d.keys) && strings.HasPrefix(d.keys[i], req.Prefix); i++ {
		if d.sizes[i].Load() == 0 {
			continue
		}
		if count == pageNames || (count == req.Limit && count > 0) {
			page.Next = d.keys[i]
			break
		}
		count++
		name, _, nested := strings.Cut(d.keys[i][len(req.Prefix):], "/")
		if !nested || req.Delimiter == "" {
			page.Objects = append(page.Objects, d.info(i))
			continue
		}
		page.Prefixes = append(page.Prefixes, req.Prefix+name+"/")
		i = d.index(req.Prefix+name+"0") - 1 // '0' follows '/'
	}
	took := latency + (pageLatency-latency)*time.Duration(count)/pageNames
	return page, took, backoff.Sleep(ctx, took)
}

func (d *dataset) Has(_ context.Context, _ chunk.Identity, obj chunk.Object) bool {
	return d.granted[d.index(obj.Key)].Load()
}

// Use leaves out the random checks, which add a HEAD request for one use in 1,000.
func (d *dataset) Use(ctx context.Context, identity chunk.Identity, obj chunk.Object) bool {
	return d.Has(ctx, identity, obj)
}

// Denied keeps the grants, as a member that misses the revocation would.
func (d *dataset) Denied(context.Context, chunk.Identity, chunk.Object) {}

func (d *dataset) get(key string) {
	if i := d.index(key); !d.cached[i].Swap(true) {
		d.gets.Add(1)
		time.Sleep(latency)
		d.granted[i].Store(true)
	}
}

// bill returns the price of the requests since the last call, in GET requests.
func (d *dataset) bill() float64 {
	return float64(d.gets.Swap(0)+d.heads.Swap(0)) + 12.5*float64(d.lists.Swap(0))
}

// read opens and reads a file as the kernel would, and returns its size.
func (f fixture) read(d *dataset, key string) (size int64, err error) {
retry:
	for err = ErrStale; err == ErrStale; {
		e := Entry{ID: RootID}
		for name := range strings.SplitSeq(key, "/") {
			next, ok := f.ns.TryLookup(e.ID, name)
			if !ok {
				next, ok = f.ns.PassDir(e.ID, name)
			}
			if !ok {
				next, err = f.ns.Lookup(f.Context(), e.ID, name)
			}
			if !ok && err == ErrStale {
				continue retry
			}
			if !ok && err != nil {
				return 0, err
			}
			if next.ID == 0 {
				return 0, nil
			}
			if next.NeedsTime { // as in the permission check of the kernel
				if _, err := f.ns.StatWithTime(f.Context(), next.ID, func() bool { return true }); err != nil {
					return 0, err
				}
			}
			e = next
		}
		size, err = e.Size, nil
		if !f.ns.TryOpen(e.ID) {
			err = f.ns.CheckOpen(f.Context(), e.ID, func(context.Context) { d.get(key) })
		}
	}
	d.get(key)
	return size, err
}

// A job reads shuffled files with several workers.
type job struct {
	rng           *rand.Rand
	workers, rate int // files per second
}

// epoch reads each of the keys once, and returns the number of files that waited for the origin.
func (j job) epoch(f fixture, d *dataset, keys []string) int64 {
	var waits atomic.Int64
	var workers sync.WaitGroup
	const batch = 8
	for share := range slices.Chunk(j.rng.Perm(len(keys)), 1+len(keys)/j.workers) {
		workers.Go(func() {
			tick := time.NewTicker(batch * time.Second * time.Duration(j.workers) / time.Duration(j.rate))
			defer tick.Stop()
			for n, i := range share {
				start := time.Now()
				if size, err := f.read(d, keys[i]); size == 0 || err != nil {
					f.Errorf("%s has %d bytes: %v", keys[i], size, err)
					return
				}
				if time.Since(start) > 0 {
					waits.Add(1)
				}
				if n%batch == 0 {
					<-tick.C
				}
			}
		})
	}
	workers.Wait()
	return waits.Load()
}

// settle lets the mount learn all names, and then lets the normal TTL pass.
func (f fixture) settle(d *dataset, key string) {
	f.walk(RootID, "")
	for range 2 {
		time.Sleep(DefaultTTL * 2 / 3)
		f.wantSize(d, key, 1)
	}
	d.bill()
}

func (f fixture) wantSize(d *dataset, key string, want int64) {
	f.Helper()
	if got, err := f.read(d, key); got != want || err != nil {
		f.Errorf("%s has %d bytes, want %d: %v", key, got, want, err)
	}
}

func TestGrantsNeedRecentSpotCheck(t *testing.T) {
	keys := numbered("%d", 20)
	for name, end := range map[string]func(fixture, *dataset){
		"idle mount": func(fixture, *dataset) { time.Sleep(time.Minute) },
		"new keys":   func(f fixture, _ *dataset) { f.ns.src.Identity = func() chunk.Identity { return "new" } },
		"busy mount": func(f fixture, d *dataset) {
			for i := range 45 {
				time.Sleep(time.Second)
				_, _ = f.read(d, keys[i%len(keys)])
			}
		},
	} {
		runDataset(t, ModeImmutable, keys, func(f fixture, d *dataset) {
			f.becomeTenant(d)
			job{newRand(t), 1, 10}.epoch(f, d, keys)
			d.denies.Store(true)
			f.wantSize(d, keys[0], 1)
			end(f, d)
			for _, key := range keys {
				if _, err := f.read(d, key); !objstore.IsRefusal(err) {
					f.Errorf("%s: read %s: %v, want a denial", name, key, err)
				}
			}
		})
	}
}

func TestGrantsOutlastOutageOnlyIfAllowed(t *testing.T) {
	keys := numbered("%d", 20)
	for _, limit := range []time.Duration{0, 10 * time.Minute} {
		runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
			f.becomeTenant(d)
			f.ns.src.OutageAuthTTL = limit
			job{newRand(t), 1, 10}.epoch(f, d, keys[1:])
			time.Sleep(2 * DefaultTTL)
			f.pinAll()
			f.ns.src.Metadata = f.origin
			f.origin.set(down)
			for round := range 2 {
				for i, key := range keys[:2] {
					_, err := f.read(d, key)
					d.granted[0].Store(false)
					if want := limit > 0 && round == 0 && i > 0; (err == nil) != want {
						f.Errorf("limit %v, round %d, file %s: %v", limit, round, key, err)
					}
				}
				time.Sleep(limit)
			}
		})
	}
}
