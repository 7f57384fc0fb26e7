package namespace

import (
	"context"
	"math/rand/v2"
	"path"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/objstore"
)

func (f fixture) beginJob() {
	if err := f.ns.BeginJob(f.Context()); err != nil {
		f.Fatal(err)
	}
}

// A clusterCache keeps the responses of a dataset for all mounts.
type clusterCache struct {
	*dataset
	responses sync.Map // cachedResponse by key or request
}

type cachedResponse struct {
	info objstore.Info
	page objstore.Page
	err  error
	at   time.Time
}

func (c *clusterCache) get(q objstore.Query, key any, fetch func(*cachedResponse)) cachedResponse {
	if r, ok := c.responses.Load(key); ok && time.Since(r.(cachedResponse).at) <= q.MaxAge {
		return r.(cachedResponse)
	}
	r := cachedResponse{at: time.Now()}
	fetch(&r)
	c.responses.Store(key, r)
	return r
}

func (c *clusterCache) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	r := c.get(q, key, func(r *cachedResponse) { r.info, _, r.err = c.dataset.Head(ctx, q, key) })
	return r.info, time.Since(r.at), r.err
}

func (c *clusterCache) List(ctx context.Context, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	r := c.get(q, req, func(r *cachedResponse) { r.page, _, r.err = c.dataset.List(ctx, q, req) })
	return r.page, time.Since(r.at), r.err
}

// newMount returns another mount with the settings of f, on which a job begins.
func (f fixture) newMount() fixture {
	cfg := f.ns.src.Config
	cfg.Consistency.TTL = 0
	store, err := dirlog.Create(f.TempDir(), "test", "", time.Now(), dirlog.Spill{}, func(err error) { f.Error(err) })
	if err != nil {
		f.Fatal(err)
	}
	cfg.Store = store
	f.ns = New(cfg)
	f.Cleanup(func() {
		f.ns.Close()
		store.Close()
	})
	f.beginJob()
	return f
}

func TestNewMountOrPodSeesEarlierChanges(t *testing.T) {
	samePod := func(f fixture) fixture {
		f.beginJob()
		return f
	}
	keys := append(numbered("data/%d.jpg", 3*pageNames), "run-1/added.pt", "run-1/model.pt")
	for _, begin := range []func(fixture) fixture{fixture.newMount, samePod} {
		for _, check := range []func(fixture, *dataset){
			func(f fixture, d *dataset) { f.wantSize(d, "run-1/model.pt", 2) },
			func(f fixture, d *dataset) { f.wantSize(d, "run-1/added.pt", 2) },
			func(f fixture, _ *dataset) {
				if all, err := f.readDir(f.lookup(RootID, "run-1").ID); len(all) != 2 {
					f.Errorf("the listing is %+v, %v; want both files", all, err)
				}
			},
		} {
			runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
				f.ns.src.Metadata = &clusterCache{dataset: d}
				d.write(0, "run-1/added.pt")
				f.wantSize(d, "run-1/model.pt", 1)
				f.wantSize(d, "run-1/added.pt", 0)
				f.walk(RootID, "")
				d.write(2, "run-1/model.pt", "run-1/added.pt")
				check(begin(f), d)
			})
		}
	}
}

func TestMountsThatStartTogetherShareRequests(t *testing.T) {
	runDataset(t, ModeAuto, []string{"m/model.pt"}, func(f fixture, d *dataset) {
		f.ns.src.Metadata = &clusterCache{dataset: d}
		for i, m := range []fixture{f.newMount(), f.newMount(), f.newMount()} {
			m.wantSize(d, "m/model.pt", 1)
			m.walk(RootID, "")
			if bill := d.bill(); i > 0 && bill > 0 {
				f.Errorf("mount %d costs %v", i, bill)
			}
		}
	})
}

func TestNewMountsShareOnlyListingsOfSeveralPages(t *testing.T) {
	for files, isShared := range map[int]bool{pageNames: false, pageNames + 1: true, 20 * pageNames: true} {
		keys := numbered("d/%05d.jpg", files)
		runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
			f.ns.src.Metadata = &clusterCache{dataset: d}
			f.newMount().listPath("d")
			d.write(2, keys[0])
			second := f.newMount()
			if got := second.listPath("d")[0].Size == 1; got != isShared {
				f.Errorf("%d files: the second mount got the first one's listing: %t", files, got)
			}
			second.wantSize(d, keys[0], 2)
		})
	}
}

func TestEachNewMountListsSmallDirectoriesInFewRequests(t *testing.T) {
	keys := below("d/", grid(100, 20))
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		d.write(2<<20, keys...)
		f.ns.src.Metadata = &clusterCache{dataset: d}
		for i := range 10 {
			f.newMount().statTree("d")
			if lists := d.lists.Swap(0); lists > 20 {
				f.Errorf("mount %d sent %d LIST requests", i, lists)
			}
			time.Sleep(time.Second)
		}
	})
}

func TestNewPodsCostARunningJobFewRequests(t *testing.T) {
	keys := below("d/", grid(25, 20))
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		d.write(2<<20, keys...)
		statAll := func() {
			for _, key := range keys {
				f.lookupPath(key)
			}
		}
		statAll()
		statAll()
		d.bill()
		const pods = 10
		for range pods {
			f.beginJob()
			statAll()
			time.Sleep(time.Second)
		}
		heads, lists := d.heads.Load(), d.lists.Load()
		if heads > 10*pods || lists > 4*pods {
			f.Errorf("%d HEAD and %d LIST requests for %d Pods", heads, lists, pods)
		}
	})
}

// A nearOrigin answers HEAD requests for known files in a millisecond.
type nearOrigin struct{ *dataset }

func (o nearOrigin) Head(_ context.Context, _ objstore.Query, key string) (objstore.Info, time.Duration, error) {
	o.heads.Add(1)
	time.Sleep(time.Millisecond)
	return o.info(o.index(key)), 0, nil
}

func TestCorrectedSamplesDoNotEachWaitForTheClock(t *testing.T) {
	const corrected = 500
	keys := numbered("d/%d.txt", 60_000)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		f.settle(d, keys[0])
		f.ns.src.Metadata = nearOrigin{d}
		d.write(2, keys[:corrected]...)
		time.Sleep(DefaultTTL)
		for _, key := range keys[:corrected] {
			d.cached[d.index(key)].Store(true)
		}
		start := time.Now()
		for _, key := range keys[:corrected] {
			f.wantSize(d, key, 2)
		}
		bill := d.bill()
		f.Logf("%d files take %v, and cost %v", corrected, time.Since(start), bill)
		// Each needs a HEAD request for its directory, for its lookup and for its open.
		if time.Since(start) > corrected*dirlog.TimeResolution/10 || bill > 3*corrected {
			f.Fail()
		}
	})
}

func TestEpochAfterCorrectionsListsTheDataset(t *testing.T) {
	shorttest.Skip(t)
	keys := numbered("d/%d.txt", 60_000)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		f.settle(d, keys[0])
		for i := range keys {
			d.cached[i].Store(true)
		}
		for i := 0; i < len(keys); i += 100 {
			d.write(2, keys[i])
		}
		time.Sleep(DefaultTTL)
		start := time.Now()
		for _, key := range keys {
			f.wantSize(d, key, d.info(d.index(key)).Size)
		}
		bill := d.bill()
		f.Logf("the epoch takes %v, and costs %v", time.Since(start), bill)
		if bill > float64(len(keys)/10) {
			f.Fail()
		}
	})
}

// announcements holds the time at which each key or directory was last announced.
type announcements struct {
	noNotices
	times sync.Map
}

func (a *announcements) add(key string) {
	dir, _ := splitKey(key)
	a.times.Store(key, time.Now())
	a.times.Store(dir, time.Now())
}

func (a *announcements) Changed(dir, name string) time.Time {
	at, _ := a.times.Load(dir + name)
	t, _ := at.(time.Time)
	return t
}

// busyNotices says that all names changed at one time, as for a job that writes many files that are named like its input.
type busyNotices struct {
	noNotices
	at atomic.Pointer[time.Time]
}

func (n *busyNotices) Changed(string, string) time.Time { return *n.at.Load() }

func TestConstantNoticesCostNoMoreThanNoCache(t *testing.T) {
	keys := numbered("d/%d.jpg", 600)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		job{newRand(t), 8, 1000}.epoch(f, d, keys)
		notices := new(busyNotices)
		f.ns.src.Notices = notices
		d.bill()
		for i, key := range keys {
			if i%3 == 0 {
				notices.at.Store(new(time.Now()))
				time.Sleep(50 * time.Millisecond)
			}
			f.wantSize(d, key, 1)
		}
		if bill := d.bill() / float64(len(keys)); bill > 1.05 {
			f.Errorf("the bill is %.2f times that of no cache", bill)
		}
	})
}

// SEMANTICS F8: With `--consistency auto`, the default, every `open`, `stat` and listing shows the bucket as it was at
// most 60 s ago.
//
// A job keeps the renewals busy. Whatever they do, a call sees each change that is 60 s old, that precedes a new Pod, or
// that a writable mount has announced.
func TestCallsSeeEveryChangeThatIsDue(t *testing.T) {
	for range shorttest.Seeds(8) {
		rng := newRand(t)
		keys := grid(randomGrid(rng, 5000)...)
		runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
			notices := new(announcements)
			f.ns.src.Notices = notices
			f.ns.src.Metadata = &clusterCache{dataset: d}
			type change struct {
				due       time.Time
				isOfStart bool // it is due only because a Pod has started
			}
			changes := make(map[string]change)
			for version := int64(2); version < 60 && !f.Failed(); version++ {
				key := keys[rng.IntN(len(keys))]
				d.write(version*int64(rng.IntN(3)), key)
				changes[key] = change{due: time.Now().Add(DefaultTTL)}
				time.Sleep(time.Millisecond)
				switch rng.IntN(10) {
				case 0:
					f.beginJob()
					for key := range changes {
						changes[key] = change{isOfStart: true}
					}
				case 1, 2, 3:
					notices.add(key)
					changes[key] = change{}
				}
				for range rng.IntN(2) * rng.IntN(40) {
					for range rng.IntN(40) {
						_, _ = f.read(d, keys[rng.IntN(len(keys))])
					}
					time.Sleep(time.Second)
				}
				for key, c := range changes {
					if time.Now().After(c.due) {
						f.checkCall(rng, d, key, !c.isOfStart)
						delete(changes, key)
					}
				}
			}
		})
	}
}

// checkCall makes a random call about key, which must show the current version.
func (f fixture) checkCall(rng *rand.Rand, d *dataset, key string, mayList bool) {
	want := d.info(d.index(key)).Size
	dir, name := path.Split(key)
	parent := f.lookupPath(path.Clean(dir)).ID
	var got int64
	switch call := rng.IntN(3); {
	case call == 0 && mayList && parent != 0:
		for _, e := range f.listPath(path.Clean(dir)) {
			if e.Name == name {
				got = e.Size
			}
		}
	case call == 1:
		got = f.lookupPath(key).Size
	default:
		got, _ = f.read(d, key)
	}
	if got != want {
		f.Errorf("%s has %d bytes, want %d", key, got, want)
	}
}
