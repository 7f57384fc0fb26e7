//go:build simulation

package simulation

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"
)

var allRates = flag.Bool("all-rates", false, "test slow members at 25 and 100 Gbit/s too, and with worse faults, which takes minutes")

// A linkRate is a link's speed with a size of shards that suits it. Fast links have fewer and larger simulated blocks,
// to save time.
type linkRate struct {
	mbit        float64
	shardBytes  int64
	chunkBlocks int64
	jobTime     time.Duration
}

// linkRates returns the rates to test, of which the first is a scaled-down one.
func linkRates() []linkRate {
	rates := []linkRate{{200, stepBytes, chunkBlocks, time.Minute}, {10_000, 64 * mib, 8, 20 * time.Second}}
	if *allRates {
		rates = append(rates, linkRate{25_000, 256 * mib, 8, 20 * time.Second}, linkRate{100_000, gib, 4, 20 * time.Second})
	}
	return rates
}

func forLinkRates(t *testing.T, rates []linkRate, f func(*testing.T, linkRate)) {
	for _, r := range rates {
		t.Run(fmt.Sprint(r.mbit/1000, "G"), func(t *testing.T) { f(t, r) })
	}
}

func (r linkRate) cluster(nodes int) options {
	if r.mbit <= 1000 {
		return shardCluster(nodes, r.mbit)
	}
	opts := gpuCluster(nodes)
	opts.linkRate = r.mbit * 1e6 / 8
	opts.chunkBlocks = r.chunkBlocks
	if r.mbit > 25_000 {
		opts.memory = largeNodes(0).memory
	}
	return opts
}

// disturbedSteps returns 5 steps, or as many as make up 5 s. A few tests of the origin take a larger share of less data.
func (r linkRate) disturbedSteps() int { return max(5, int(r.mbit*1e6/8)/int(r.shardBytes)) }

// wantExcluded checks that exactly the given nodes are excluded, for the given cause.
func (c *cluster) wantExcluded(cause string, want ...*node) {
	c.t.Helper()
	for _, n := range c.nodes {
		e := c.nodes[1].peers.Health().Slow.Of(n.id)
		if slices.Contains(want, n) && e.GetCause() != cause {
			c.t.Errorf("%s has the exclusion %v, want the cause %s", n.id, e, cause)
		}
		// A reader whose link is slower than the others' really is a slow relay.
		slowRelay := e.GetCause() == "relay" && n.host.up.rate < c.nodes[1].host.up.rate
		if !slices.Contains(want, n) && e != nil && !slowRelay {
			c.t.Errorf("the healthy node %s is excluded: %v", n.id, e)
		}
	}
}

// runLoaders has eight readers on each of the nodes read shards at a fifth of the link, for about d. It calls
// meanwhile after a second, and returns the job's utilization.
func (c *cluster) runLoaders(nodes []*node, d time.Duration, cached bool, meanwhile func()) float64 {
	job := trainingJob{readers: ranks, rate: c.linkRate / 5}
	job.shards = max(1, int(job.rate*d.Seconds()/ranks/trainShardBytes+0.5))
	shards := c.putShards("data", job.datasetBytes(len(nodes)))
	if cached {
		c.preload(shards...)
	}
	time.AfterFunc(time.Second, meanwhile)
	return job.run(c, nodes, shards)
}

func TestSickNodeAtEachLinkRate(t *testing.T) {
	fast := linkRates()[1:] // TestSickNodesDoNotSlowAJob covers the scaled-down rate
	forLinkRates(t, fast, func(t *testing.T, r linkRate) {
		var speeds []float64
		for _, cached := range []bool{false, true} {
			var healthy float64
			simulate(t, r.cluster(5), func(c *cluster) {
				healthy = c.runLoaders(c.nodes[1:], r.jobTime, cached, func() {})
				c.wantExcluded("")
			})
			faults := []sickness{{"link", 0.1}, {"disk", 0.1}}
			if !cached {
				faults = append(faults, sickness{"origin", 0.1})
			}
			if *allRates {
				for _, s := range slices.Clone(faults) {
					faults = append(faults, sickness{s.part, 0.01})
				}
			}
			for _, s := range faults {
				t.Run(fmt.Sprint(s.part, "=", s.share, ",cached=", cached), func(t *testing.T) {
					simulate(t, r.cluster(5), func(c *cluster) {
						time.AfterFunc(r.jobTime*3/4, func() { c.wantExcluded(s.part, c.nodes[0]) })
						speed := c.runLoaders(c.nodes[1:], r.jobTime, cached, func() { c.afflict(c.nodes[0], s) })
						c.t.Logf("sick_job_over_healthy %.3f", speed/healthy)
						speeds = append(speeds, speed/healthy)
					})
				})
			}
		}
		checkSpeeds(t, speeds, jobSpeed)
	})
}

// afflictAll gives every node the same sickness.
func (c *cluster) afflictAll(s sickness) {
	for _, n := range c.nodes {
		c.afflict(n, s)
	}
}

// during repeats work on some goroutines while the job runs for 3 s.
func (j *shardJob) during(goroutines int, work func()) {
	end := time.Now().Add(3 * time.Second)
	var workers sync.WaitGroup
	defer workers.Wait()
	for range goroutines {
		workers.Go(func() {
			for time.Now().Before(end) {
				work()
			}
		})
	}
	for time.Now().Before(end) {
		j.run(j.stepTime())
	}
}

// A disturbance makes healthy members look slow. The last node of its cluster owns nothing.
type disturbance struct {
	name   string
	cached bool
	begin  func(*cluster, *shardJob)
}

var disturbances = []disturbance{
	{"slow origin", false, func(c *cluster, _ *shardJob) { c.afflictAll(sickness{"origin", 0.05}) }},
	{"slow network", false, func(c *cluster, _ *shardJob) { c.afflictAll(sickness{"link", 0.1}) }},
	{"slow disks", true, func(c *cluster, j *shardJob) {
		c.afflictAll(sickness{"disk", 0.1})
		var readers sync.WaitGroup
		for _, n := range c.nodes[:5] { // all owners leave their page cache behind at about the same time
			o := j.ownedBy(n, 1, j.shardBytes())[0]
			readers.Go(func() { c.get(o, c.nodes[5]) })
		}
		readers.Wait()
		j.readFromOneOwner(j.shardBytes())
	}},
	{"overload", false, func(c *cluster, _ *shardJob) {
		c.afflictAll(sickness{"cpu", 0.48e-9 * c.linkRate * c.costs.perByte}) // sending alone gets a sixth of the link
	}},
	{"capped origin", false, func(c *cluster, _ *shardJob) { c.origin.uplink.setRate(c.linkRate / 5) }},
	{"cap for each node", false, func(c *cluster, j *shardJob) {
		c.afflictAll(sickness{"origin", 0.05})
		j.readFromOneOwner(j.shardBytes())
	}},
	{"slow reader", false, func(c *cluster, _ *shardJob) { c.afflict(c.nodes[5], sickness{"link", 0.03}) }},
	{"cold owner", true, func(c *cluster, j *shardJob) {
		c.origin.uplink.setRate(c.linkRate / 30)
		cold := c.put("cold", 1, j.shardBytes())
		c.read(c.nodes[5:], cold...)
		c.origin.sent.Add(-cold[0].Size / blockBytes)
	}},
	{"owner saves a checkpoint", true, func(c *cluster, j *shardJob) {
		j.during(64, func() {
			c.nodes[0].host.up.use(blockBytes*c.network.scale, time.Now())
			c.nodes[0].uploaded.Add(blockBytes)
		})
	}},
	{"owner reads its own disk", true, func(c *cluster, j *shardJob) {
		for _, n := range c.nodes {
			n.host.drives[0].reads.setRate(c.linkRate)
		}
		own := c.put("own", 1, j.shardBytes())
		c.nodes[0].disk.preload(own[0])
		j.during(32, func() {
			c.report(c.nodes[0].get(own[0]))
			time.Sleep(time.Millisecond)
		})
	}},
	{"owner in demand", true, func(_ *cluster, j *shardJob) { j.readFromOneOwner(min(gib, 10*j.shardBytes())) }},
}

func TestHealthyMembersAreNotExcluded(t *testing.T) {
	// These runs last seconds, so a single test of a fast owner, which is rare, adds up to 8%.
	// TestCostOfTestDownloads has the bound for minutes.
	const usualCopies, worstCopies = 1.06, 1.15
	forLinkRates(t, linkRates(), func(t *testing.T, r linkRate) {
		var costly []string
		for _, d := range disturbances {
			t.Run(d.name, func(t *testing.T) {
				opts := r.cluster(6)
				opts.owners = 5
				simulate(t, opts, func(c *cluster) {
					j := &shardJob{c: c, ranks: c.nodes[1:], cached: d.cached, bytes: r.shardBytes}
					j.run(4 * j.stepTime())
					d.begin(c, j)
					for i := 0; i < r.disturbedSteps() && !c.t.Failed(); i++ {
						j.run(j.stepTime())
						c.wantExcluded("")
					}
					copies := 1 + float64(j.extraBlocks())/float64(c.ownedBlocks(c.nodes, j.shards...))
					c.t.Logf("healthy_origin_copies %.3f", copies)
					if copies > usualCopies {
						costly = append(costly, d.name)
					}
					if copies > worstCopies {
						c.t.Errorf("want at most %v", worstCopies)
					}
				})
			})
		}
		if len(costly) > 1 {
			t.Errorf("%q cost more than %v copies, want at most one such run", costly, usualCopies)
		}
	})
}

// Behind a slow bucket, some owner always seems slower than the others, and is tested in vain.
func TestCostOfTestDownloads(t *testing.T) {
	limitEach := func(c *cluster) { c.afflictAll(sickness{"origin", 0.05}) }
	limitAll := func(c *cluster) { c.origin.uplink.setRate(c.linkRate / 5) }
	train := func(j *shardJob) { j.run(j.stepTime()) }
	restore := func(j *shardJob) {
		model := j.c.put(fmt.Sprint("model", len(j.shards)), 1, 20*j.shardBytes())
		j.shards = append(j.shards, model...)
		j.c.read(j.ranks[:2], model...)
	}
	scaled, fast := linkRates()[0], linkRates()[1]
	t.Run("job", func(t *testing.T) { checkTestDownloads(t, scaled, limitAll, train) })
	if *allRates {
		t.Run("restores", func(t *testing.T) { checkTestDownloads(t, scaled, limitEach, restore) })
		t.Run("10G", func(t *testing.T) { checkTestDownloads(t, fast, limitEach, train) })
	}
}

// checkTestDownloads limits the origin of a healthy cluster, repeats step for ten minutes, and counts all origin bytes.
func checkTestDownloads(t *testing.T, r linkRate, limit func(*cluster), step func(*shardJob)) {
	opts := r.cluster(5)
	opts.stripeThreshold = 10 * r.shardBytes
	simulate(t, opts, func(c *cluster) {
		j := &shardJob{c: c, ranks: c.nodes, bytes: r.shardBytes}
		j.run(4 * j.stepTime())
		limit(c)
		for start := time.Now(); time.Since(start) < 10*time.Minute && !c.t.Failed(); {
			step(j)
			c.wantExcluded("")
		}
		copies := c.originCopies(j.shards...)
		c.t.Logf("origin copies %.4f", copies)
		if copies > 1.02 {
			c.t.Error("want at most 1.02")
		}
	})
}
