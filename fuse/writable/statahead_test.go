package writable

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

const roundTrip = 20 * time.Millisecond // of a race

// generations is a cluster with one counter for all directories.
type generations struct {
	bucket, dirs atomic.Uint64
	isDown       bool
}

func (g *generations) Generation(context.Context) uint64  { return g.bucket.Load() + 1 }
func (g *generations) Advance(context.Context)            { g.bucket.Add(1) }
func (g *generations) AdvanceDir(context.Context, string) { g.dirs.Add(1) }

func (g *generations) DirGeneration(context.Context, string) uint64 {
	if g.isDown {
		return 0
	}
	return g.dirs.Load() + 1
}

// A lister is a program that has listed the root of a mount.
type lister struct {
	*race
	cluster *generations
	fs      *FS
	names   []string // in the order of the listing
}

const statThread, openThread = 1, 2

func runLister(t *testing.T, format string, count int, test func(*testing.T, lister)) {
	synctest.Test(t, func(t *testing.T) {
		l := lister{cluster: new(generations)}
		l.race = &race{mem: objstoretest.NewMem(), Cluster: l.cluster}
		for i := range count {
			l.mem.Put(fmt.Sprintf(format, i), []byte{1})
		}
		l.fs = l.mount(t)
		defer l.fs.Close()
		l.fs.cfg.Bucket = objstore.Bucket{Name: "b"}
		l.fs.scans.inStat = func(thread uint32) bool { return thread == statThread }
		l.fs.WaitDir(t.Context(), &gofuse.ReadIn{NodeId: gofuse.FUSE_ROOT_ID})
		for _, e := range l.fs.directories.listings.get(0) {
			if e.Name != "." && e.Name != ".." {
				l.names = append(l.names, e.Name)
			}
		}
		l.requests.Store(0)
		test(t, l)
	})
}

func (l lister) size(thread uint32, name string) uint64 {
	var out gofuse.EntryOut
	l.fs.Lookup(nil, &gofuse.InHeader{NodeId: gofuse.FUSE_ROOT_ID, Pid: thread}, name, &out)
	return out.Size
}

// roundTrips calls stat for each name, and returns how long that took.
func (l lister) roundTrips(names []string) int {
	start := time.Now()
	for _, name := range names {
		l.size(statThread, name)
	}
	return int(time.Since(start) / roundTrip)
}

func TestStatsAfterAListingOverlap(t *testing.T) {
	orders := map[string]func([]string){
		"listed": func([]string) {},
		"sorted": slices.Sort[[]string],
		"shuffled": func(names []string) {
			rand.New(rand.NewPCG(1, 2)).Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
		},
	}
	for order, arrange := range orders {
		runLister(t, "%d.jpg", 1000, func(t *testing.T, l lister) {
			arrange(l.names)
			trips := l.roundTrips(l.names) + l.roundTrips(l.names)
			if requests := l.requests.Load(); trips > 100 || requests > 1100 {
				t.Errorf("two %s passes over 1,000 files: %d round trips and %d requests", order, trips, requests)
			}
		})
	}
	runLister(t, "step-%d/model.pt", 100, func(t *testing.T, l lister) {
		if trips := l.roundTrips(l.names) + l.roundTrips(l.names); trips > 10 {
			t.Errorf("two passes over 100 directories: %d round trips", trips)
		}
	})
}

// walk calls stat for everything below a directory, as du does, and returns the number of files.
func (l lister) walk(dir uint64, pause time.Duration) (files int) {
	header := gofuse.InHeader{NodeId: dir, Pid: statThread}
	l.fs.WaitDir(context.Background(), &gofuse.ReadIn{InHeader: header, Fh: dir})
	for _, e := range l.fs.directories.listings.get(dir) {
		if e.Name == "." || e.Name == ".." {
			continue
		}
		var out gofuse.EntryOut
		l.fs.Lookup(nil, &header, e.Name, &out)
		time.Sleep(pause)
		if out.IsDir() {
			files += l.walk(out.NodeId, pause)
		} else {
			files += int(out.Size)
		}
	}
	return files
}

// A directory costs a tree walk its listing and one round of stats. A slow walk gets no lookups ahead.
func TestASeriesContinuesInTheNextDirectory(t *testing.T) {
	const dirs, filesPerDir = 40, 5
	for pause, want := range map[time.Duration][2]int{
		0:              {2 * dirs, 2*dirs + 10},
		2 * maxStatGap: {2 * dirs * (filesPerDir + 1), 3 * dirs * (filesPerDir + 1)},
	} {
		runLister(t, "%d/0.jpg", dirs, func(t *testing.T, l lister) {
			for i := range dirs * filesPerDir {
				l.mem.Put(fmt.Sprintf("%d/%d.jpg", i/filesPerDir, i%filesPerDir), []byte{1})
			}
			start := time.Now()
			files := l.walk(gofuse.FUSE_ROOT_ID, pause)
			trips := int(time.Since(start) / roundTrip)
			if files != dirs*filesPerDir || trips < want[0] || trips > want[1] {
				t.Errorf("pauses of %v: %d files in %d round trips, want %d to %d", pause, files, trips, want[0], want[1])
			}
		})
	}
}

// A program that checks one file in each directory pays for lookups ahead only once, even right after a series.
func TestOneStatPerDirectoryEndsASeries(t *testing.T) {
	const dirs, filesPerDir = 40, 2 * aheadPerStat
	requests := make(map[time.Duration]int)
	for _, pause := range []time.Duration{0, 2 * maxStatGap} {
		runLister(t, "%d/0.jpg", dirs, func(t *testing.T, l lister) {
			for i := range dirs * filesPerDir {
				l.mem.Put(fmt.Sprintf("%d/%d.jpg", i/filesPerDir, i%filesPerDir), []byte{1})
			}
			caller := gofuse.Caller{Pid: statThread}
			var out gofuse.EntryOut
			var headers []gofuse.InHeader
			for _, name := range l.names {
				l.fs.Lookup(nil, &gofuse.InHeader{NodeId: gofuse.FUSE_ROOT_ID, Caller: caller}, name, &out)
				headers = append(headers, gofuse.InHeader{NodeId: out.NodeId, Caller: caller})
			}
			time.Sleep(pause)
			for _, header := range headers {
				l.fs.WaitDir(t.Context(), &gofuse.ReadIn{InHeader: header, Fh: header.NodeId})
				l.fs.Lookup(nil, &header, "0.jpg", &out)
			}
			synctest.Wait()
			requests[pause] = int(l.requests.Load())
		})
	}
	if got, alone := requests[0], requests[2*maxStatGap]; got > alone+aheadPerStat {
		t.Errorf("%d requests right after a series, and %d after a pause", got, alone)
	}
}

func TestLookupsAheadWasteLittle(t *testing.T) {
	const stats = 50
	const alone = 2*stats + 1 // a HEAD and a LIST for each, and a listing of the siblings
	programs := map[string]func(lister){
		"a slow program": func(l lister) {
			for _, name := range l.names[:stats] {
				l.size(statThread, name)
				time.Sleep(2 * maxStatGap)
			}
		},
		"a copy": func(l lister) {
			for _, name := range l.names[:stats/2] {
				l.size(statThread, name)
				l.size(openThread, name)
			}
		},
		"another order in a large directory": func(l lister) {
			slices.Sort(l.names)
			l.roundTrips(l.names[:stats])
		},
		"a directory that keeps changing": func(l lister) {
			for _, name := range l.names[:stats] {
				l.size(statThread, name)
				l.cluster.dirs.Add(1)
			}
		},
		"no cluster": func(l lister) {
			l.cluster.isDown = true
			l.roundTrips(l.names[:stats])
		},
	}
	for name, program := range programs {
		runLister(t, "%d.jpg", 2*maxAheadResults, func(t *testing.T, l lister) {
			program(l)
			synctest.Wait()
			if requests := l.requests.Load(); requests > alone+aheadPerStat {
				t.Errorf("%s: %d requests for %d lookups", name, requests, stats)
			}
		})
	}
}

// Only a stat can miss a change, only for aheadValidity, and only if the cluster has not announced the change.
func TestOnlyAStatCanMissAChange(t *testing.T) {
	for name, c := range map[string]struct {
		then     func(lister)
		thread   uint32
		wantSize uint64
	}{
		"a stat":                      {func(lister) {}, statThread, 1},
		"an open":                     {func(lister) {}, openThread, 2},
		"a later stat":                {func(lister) { time.Sleep(aheadValidity) }, statThread, 2},
		"a change on another mount":   {func(l lister) { l.cluster.dirs.Add(1) }, statThread, 2},
		"the rename of a parent":      {func(l lister) { l.cluster.bucket.Add(1) }, statThread, 2},
		"a counter that is not known": {func(l lister) { l.cluster.isDown = true }, statThread, 2},
		"a stat after an open":        {func(l lister) { l.size(openThread, l.names[5]) }, statThread, 2},
	} {
		runLister(t, "%d.jpg", 20, func(t *testing.T, l lister) {
			l.roundTrips(l.names[:4])
			time.Sleep(2 * roundTrip)
			l.mem.Put(l.names[5], []byte{1, 2})
			c.then(l)
			if size := l.size(c.thread, l.names[5]); size != c.wantSize {
				t.Errorf("%s: size %d, want %d", name, size, c.wantSize)
			}
		})
	}
}
