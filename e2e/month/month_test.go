//go:build month

package month

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/origin"
)

var (
	days   = flag.Int("days", fullMonth, "the length of the history")
	seed   = flag.Uint64("seed", 1, "selects the history")
	binary = flag.String("binary", "", "test this `program` instead of the current build")
)

const (
	fullMonth     = 25               // with the scale-down and the returning dataset, as long as 30 plain days
	dayLength     = 20 * time.Second // at least; also the value of --protect-for
	historyLength = 4 * dayLength    // for which an owner remembers evicted data
	restartGrace  = 10 * time.Second
	pinDeadline   = time.Minute // from the end of an event

	minTurnover  = 20 // new data in a full month, as a multiple of the cache
	maxCostRatio = 1.1
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestMonth(t *testing.T) {
	t.Log("seed", *seed)
	s := newSite(t, rand.New(rand.NewPCG(*seed, 0)))
	s.put("pinned/index/", 1001, 10) // so that the listing has two pages
	s.renewPin(0)
	first := s.fixedTasks("first/")
	returning := s.put("returning/", 96, mib/2)
	s.train(s.lastingMounts(), returning)
	forgotten := time.After(historyLength)
	var order []int
	for day := 1; day <= *days; day++ {
		if len(order) == 0 {
			order = s.rng.Perm(len(events))
		}
		s.runDay(day, events[order[0]])
		order = order[1:]
		if day == *days/2 {
			s.scaleDown()
		}
	}
	<-forgotten
	time.Sleep(dayLength) // all protection expires
	s.trainAgain(returning)
	time.Sleep(dayLength)
	last := s.fixedTasks("last/")

	if float64(last.Bytes()) > maxCostRatio*float64(first.Bytes()) || float64(len(last)) > maxCostRatio*float64(len(first)) {
		t.Errorf("the fixed tasks cost over %v times as much at the end", maxCostRatio)
	}
	t.Logf("fixed tasks: %d requests and %.1f MiB at the start, %d and %.1f MiB at the end",
		len(first), inMiB(first.Bytes()), len(last), inMiB(last.Bytes()))
	turnover := float64(s.createdBytes) / (nodes * cacheBytes)
	t.Logf("one copy of each file is %.0f MiB, or %.1f times the cache", inMiB(s.createdBytes), turnover)
	if *days >= fullMonth && turnover < minTurnover {
		t.Errorf("less than %d times the cache has passed through it", minTurnover)
	}
	printTotal("month_origin_mib", s.Origin.Requests().Bytes())
	printTotal("month_least_mib", s.putBytes)
	printTotal("month_read_mib", s.readBytes.Load())
}

// printTotal prints a measure in the format that e2e/plot publishes.
func printTotal(measure string, bytes int64) {
	fmt.Printf(`{"measure":%q,"value":%.0f,"detail":"%d days; seed %d"}`+"\n", measure, inMiB(bytes), *days, *seed)
}

func inMiB(bytes int64) float64 { return float64(bytes) / mib }

// fixedTasks runs every job on new data, all of which fits in the cache together, and returns the cost.
func (s *site) fixedTasks(dir string) (all origin.Requests) {
	for _, job := range jobs {
		cost := s.costOf(func() { job.run(s, dir+job.name+"/") })
		s.t.Logf("%s%s: %v", dir, job.name, cost)
		all = append(all, cost...)
	}
	return all
}

// trainAgain checks that a dataset that was evicted long ago costs as much as a new one.
func (s *site) trainAgain(files []file) {
	cost := s.costOf(func() { s.train(s.lastingMounts(), files) })
	copies := float64(cost.Bytes()) / float64(int64(len(files))*files[0].Size)
	s.t.Logf("the returning dataset: %.2f copies", copies)
	if copies > maxCostRatio {
		s.t.Errorf("the returning dataset has cost over %v copies", maxCostRatio)
	}
}

// scaleDown removes half of the nodes while the pins exceed the others, and then replaces them. The reload must not
// evict the data of a running job.
func (s *site) scaleDown() {
	time.Sleep(dayLength) // the job needs the room of yesterday's data
	s.put("large/", 144, mib/2)
	s.command(s.live[0], "warm", "--pin", "--force", root+"large/")
	files := s.put("running/", 64, mib/4)
	for len(s.live) > nodes/2 {
		s.remove(s.live[len(s.live)-1])
	}
	for start := time.Now(); ; time.Sleep(2 * time.Second) {
		s.train(s.lastingMounts(), files)
		result, _ := s.live[0].Run("doctor") // it also reports the missing nodes
		if strings.Contains(result.Stdout, "the pins no longer fit") {
			break
		}
		if time.Since(start) > pinDeadline {
			s.t.Errorf("doctor does not say why the pins are incomplete:\n%s", result.Stdout)
			break
		}
	}
	// Some files have changed their owner twice, and are still on the other node. So count downloads, not owners.
	cost := s.costOf(func() { s.train(s.lastingMounts(), files) })
	again := cost.Where(func(r origin.Request) bool { return strings.HasPrefix(r.Key, "running/") })
	copies := float64(again.Bytes()) / float64(int64(len(files))*files[0].Size)
	s.t.Logf("scale-down: the job downloaded %.2f copies in three epochs", copies)
	if copies > maxCostRatio-1 {
		s.t.Error("the reload has displaced the job's data")
	}
	for len(s.live) < nodes {
		s.join()
	}
	s.t.Logf("scale-down: waited %.0f s for the pins", (s.awaitPin("large/") + s.awaitPin("pinned/")).Seconds())
	s.command(s.live[0], "warm", "--pin=0", root+"large/")
}

// costOf returns the origin requests during step, except those that only a busy machine causes.
func (s *site) costOf(step func()) origin.Requests {
	start := time.Now()
	step()
	return s.Origin.Requests().Where(func(r origin.Request) bool { return r.At.After(start) && !r.Test }).WithoutHedges()
}

func (s *site) runDay(day int, e event) {
	evening := time.After(dayLength)
	dir := fmt.Sprintf("day-%02d/", day)
	s.renewPin(day)
	for _, i := range s.rng.Perm(len(jobs)) {
		if !jobs[i].needsRoom {
			jobs[i].run(s, dir+jobs[i].name+"/")
		}
	}
	shardBytes := int64(2 * mib)
	if e.drains {
		// A drain must fail if the data in use does not fit (C2). The pin and the stream fit on three nodes, but not
		// together with the data of today's jobs.
		time.Sleep(dayLength)
		shardBytes /= 4 // larger shards can spread so unevenly that one of the three other nodes is full
	}
	s.command(s.live[0], "warm", "--check", root+"pinned/") // the jobs must not have evicted any of it
	// A stream presses on the caches during the event. Events spare its node, which is also the seed of the others.
	shards := s.put(dir+"stream/", int(64*mib/shardBytes), shardBytes)
	mount := s.live[0].reader
	var stream errgroup.Group
	stream.Go(func() error { return s.read(mount, shards...) })
	var waited time.Duration
	cost := s.costOf(func() {
		e.run(s, s.live[1+s.rng.IntN(nodes-1)])
		must(s.t, stream.Wait())
		waited = s.awaitPin("pinned/")
	})
	reloaded := cost.Where(func(r origin.Request) bool { return strings.HasPrefix(r.Key, "pinned/") })
	s.t.Logf("day %d, %s: waited %.0f s for the pin, of which %d bytes were downloaded again",
		day, e.name, waited.Seconds(), reloaded.Bytes())
	if reloaded.Bytes() > 0 && !e.losesData {
		first := reloaded.Where(func(r origin.Request) bool { return r.Op == origin.OpGet })[0]
		s.t.Errorf("day %d: the %s has lost pinned data; the first download was %+v\n%s", day, e.name, first, s.Logs(30))
	}
	must(s.t, s.read(mount, s.pinned...))
	<-evening
}

// renewPin replaces the pinned data of the previous day.
func (s *site) renewPin(day int) {
	for _, f := range s.pinned {
		must(s.t, s.Origin.Delete(s.t.Context(), bucket, f.key))
	}
	s.pinned = s.put(fmt.Sprintf("pinned/day-%02d/", day), 8, 3*mib)
	s.command(s.anyNode(), "warm", "--pin", "--force", root+"pinned/")
}

// awaitPin returns how long it took until every byte of a pinned directory was on its owner.
func (s *site) awaitPin(dir string) time.Duration {
	for start := time.Now(); ; time.Sleep(2 * time.Second) {
		_, err := s.live[0].Run("warm", "--check", root+dir)
		if err == nil {
			return time.Since(start)
		}
		if time.Since(start) > pinDeadline {
			s.t.Errorf("the pin is incomplete after %v: %v", pinDeadline, err)
			return pinDeadline
		}
	}
}

// An event happens to one node, and leaves the cluster at its usual size.
type event struct {
	name      string
	losesData bool
	drains    bool
	run       func(s *site, n *node)
}

var events = []event{
	{name: "restart", run: func(s *site, n *node) {
		must(s.t, n.Stop())
		must(s.t, n.Start())
		must(s.t, s.WaitMembers(nodes))
	}},
	{name: "crash", run: func(s *site, n *node) {
		must(s.t, n.Crash())
		must(s.t, n.Start())
		must(s.t, s.WaitMembers(nodes))
	}},
	{name: "join and drain", drains: true, run: func(s *site, n *node) {
		s.join()
		s.awaitPin("pinned/")
		s.drain(n)
	}},
	{name: "drain and join", drains: true, run: func(s *site, n *node) {
		s.drain(n)
		s.awaitPin("pinned/")
		s.join()
	}},
	{name: "loss and join", losesData: true, run: func(s *site, n *node) {
		s.remove(n)
		s.join()
	}},
}
