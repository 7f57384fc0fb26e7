package namespace

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
)

var fullSize = flag.Bool("full-size", false, "run TestEpochBills with 1.28 million files, and print its measures")

// A bill is the price of the origin's requests divided by that of one GET request per file.
func TestEpochBills(t *testing.T) {
	shorttest.Skip(t)
	scale, workers, rate := 1, 32, 600
	if *fullSize {
		scale, workers, rate = 50, 256, 5000
	}
	const warmEpochs = 3
	for i, fanout := range [][]int{
		{25_600 * scale}, {20 * scale, 1280}, {80 * scale, 320}, {2560 * scale, 10}, {2 * scale, 80, 16, 10},
	} {
		for j, walk := range []bool{false, true} {
			tenant := (i+j)%2 == 0
			name := fmt.Sprintf("%v,walk=%t,tenant=%t", fanout, walk, tenant)
			t.Run(name, func(t *testing.T) {
				keys := below("train/", grid(fanout...))
				files := float64(len(keys))
				check := func(measure string, value, limit float64) {
					if *fullSize {
						fmt.Printf("{\"measure\":%q,\"case\":%q,\"value\":%.4f}\n", measure, name, value)
					}
					t.Logf("%s = %.4f", measure, value)
					if value > limit {
						t.Errorf("%s = %.4f, want at most %v", measure, value, limit)
					}
				}
				runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
					if tenant {
						f.becomeTenant(d)
					}
					if walk {
						f.walk(RootID, "")
					}
					training := job{newRand(t), workers, rate}
					training.epoch(f, d, keys)
					check("files_cold_bill", d.bill()/files, 1.15)
					var waits int64
					for range warmEpochs {
						waits += training.epoch(f, d, keys)
					}
					check("files_warm_bill", d.bill()/warmEpochs/files, 0.05)
					check("files_warm_wait_share", float64(waits)/warmEpochs/files, 0.001)
					time.Sleep(5 * time.Minute)
					d.bill()
					time.Sleep(24 * time.Hour)
					check("files_idle_bill", d.bill(), 0)
				})
			})
		}
	}
}

// Many fast readers enter most directories before a recursive listing gets there.
func TestColdBillOfParallelReaders(t *testing.T) {
	shorttest.Skip(t)
	for _, fanout := range [][]int{{100, 128}, {1280, 10}, {10, 20, 64}, {12_800, 10}} {
		keys := grid(fanout...)
		runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
			f.becomeTenant(d)
			job{newRand(t), 48, 10_000}.epoch(f, d, keys)
			lists := d.lists.Load()
			bill := d.bill() / float64(len(keys))
			f.Logf("%v: bill %.3f with %d LIST requests", fanout, bill, lists)
			if bill > 1.15 {
				f.Error("want a bill of at most 1.15")
			}
		})
	}
}

// A listing of each directory would cost 300 requests a minute.
func TestSmallDirectoriesAreRevalidatedTogether(t *testing.T) {
	keys := grid(300, 10)
	runDataset(t, ModeTTL, keys, func(f fixture, d *dataset) {
		training := job{newRand(t), 4, 100}
		training.epoch(f, d, keys)
		d.bill()
		var waits int64
		const minutes = 10
		for range 2 * minutes {
			waits += training.epoch(f, d, keys)
		}
		if lists := d.lists.Load(); lists > 20*minutes || waits > 60 {
			f.Errorf("%d LIST requests and %d waits in %d minutes", lists, waits, minutes)
		}
	})
}

// Large files keep the normal TTL. Their revalidation must not have the samples beside them listed.
func TestLargeFilesAmongSamplesCostOneHeadEach(t *testing.T) {
	shorttest.Skip(t)
	keys := grid(6000, 10)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		for group := range slices.Chunk(keys, 100) {
			d.write(2<<20, group[1])
		}
		f.settle(d, keys[0])
		training := job{newRand(t), 32, 600}
		training.epoch(f, d, keys)
		d.bill()
		for range 3 {
			training.epoch(f, d, keys)
		}
		if bill := d.bill() / 3 / float64(len(keys)); bill > 0.01+0.02 {
			f.Errorf("bill = %.3f, although only 1%% of the files are large", bill)
		}
	})
}

func TestSparseReaderPaysAboutOneLookupPerFile(t *testing.T) {
	keys := grid(30_000)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		f.settle(d, keys[0])
		for _, key := range keys[:100] {
			time.Sleep(3 * time.Minute)
			f.wantSize(d, key, 1)
		}
		if heads, lists := d.heads.Load(), d.lists.Load(); heads > 100 || lists > 0 {
			f.Errorf("%d HEAD and %d LIST requests for 100 files", heads, lists)
		}
	})
}

// Revalidation has a price for each minute, so it weighs most on a slow job. One listing of this dataset in every three
// quarters of its TTL gives a bill of 0.037. The tenant also pays for a check of each directory in every 40 s.
func TestBillOfSlowEpochs(t *testing.T) {
	shorttest.Skip(t)
	keys := grid(30, 700)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		f.becomeTenant(d)
		f.walk(RootID, "")
		training := job{newRand(t), 8, 150}
		training.epoch(f, d, keys)
		d.bill()
		const epochs = 3
		for range epochs {
			training.epoch(f, d, keys)
		}
		lists := d.lists.Load()
		bill := d.bill() / epochs / float64(len(keys))
		f.Logf("bill = %.3f with %d LIST requests", bill, lists)
		const directoryChecks = 30.0 / (40 * 150)
		if bill-directoryChecks > 0.045 {
			f.Error("want at most 0.045 beyond the checks of directories")
		}
	})
}

// sharedPages caches the pages of a dataset for several mounts, and joins their requests, as a cluster does.
type sharedPages struct {
	*dataset
	pages sync.Map // of sharedPage, by request
}

type sharedPage struct {
	objstore.Page
	err       error
	requested time.Time
	done      chan struct{}
}

func (s *sharedPages) List(ctx context.Context, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	cached, _ := s.pages.Load(req)
	p, ok := cached.(*sharedPage)
	if !ok || time.Since(p.requested) >= q.MaxAge {
		p = &sharedPage{requested: time.Now(), done: make(chan struct{})}
		s.pages.Store(req, p)
		p.Page, _, p.err = s.dataset.List(ctx, q, req)
		close(p.done)
	}
	<-p.done
	return p.Page, time.Since(p.requested), p.err
}

// Two nodes have listed a dataset at different times. One must adopt the other's pages, or both would go on listing.
func TestNodesFallIntoStep(t *testing.T) {
	keys := grid(21_000)
	runDataset(t, ModeAuto, keys, func(f fixture, d *dataset) {
		f.ns.src.Metadata = &sharedPages{dataset: d}
		f.walk(RootID, "")
		time.Sleep(25 * time.Second)
		other := f.newMount()
		other.wantSize(d, keys[0], 1)
		var some []string
		for group := range slices.Chunk(keys, 4) {
			some = append(some, group[0])
		}
		epochs := func(n int) {
			var nodes sync.WaitGroup
			for _, node := range []fixture{f, other} {
				training := job{newRand(t), 16, 117} // for 45 s
				nodes.Go(func() {
					for range n {
						training.epoch(node, d, some)
					}
				})
			}
			nodes.Wait()
		}
		epochs(2)
		d.bill()
		epochs(4)
		if lists := d.lists.Load(); lists > 5*21 {
			f.Errorf("%d LIST requests for 21 pages in four periods", lists)
		}
	})
}
