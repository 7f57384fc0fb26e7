package stress_test

import (
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/stress"
)

var (
	seed = flag.Uint64("seed", 0, "seed of the attacks; 0 chooses one")
	soak = flag.Duration("soak", 0, "attack for this long, and check that resource use ends flat")
)

func TestLimitsHold(t *testing.T) {
	if *seed == 0 {
		*seed = rand.Uint64()
	}
	t.Logf("-seed %d", *seed)
	result, err := stress.Run(*seed, max(*soak, 20*time.Second))
	defer func() {
		if t.Failed() {
			t.Log("logs:\n" + result.Logs)
		}
	}()
	if err != nil {
		t.Fatal(err)
	}
	for name, runs := range result.Attacks {
		t.Logf("%s: %d runs, %d refused %q", name, runs, result.Refusals[name], result.LastRefusal[name])
	}
	peak := result.Peak()
	t.Logf("peak %+v; %d operations of the ordinary tenant", peak, result.BystanderOps)
	if peak.Memory > 1 || peak.Disk > 1 || peak.Inodes >= 1 {
		t.Errorf("a node exceeded a limit: peak use is %+v\n%s", peak, strings.Join(result.Excesses, "\n"))
	}
	if errs := result.BystanderErrors; len(errs) > 0 {
		t.Errorf("the ordinary tenant got %d errors, first %q", len(errs), errs[:min(len(errs), 10)])
	}
	if *soak > 0 {
		byNode := make(map[int][]stress.Sample)
		for _, s := range result.Samples {
			byNode[s.Node] = append(byNode[s.Node], s)
		}
		for _, samples := range byNode {
			checkFlat(t, samples)
		}
	}
}

// checkFlat compares the last quarter of one node's run with the second; caches fill during the first. It uses
// the low end of each, where no attack holds resources but a leak still shows.
func checkFlat(t *testing.T, samples []stress.Sample) {
	const lowEnd = 0.1
	const tolerance = 1.2
	quarter := len(samples) / 4
	early := stress.Quantile(samples[quarter:2*quarter], lowEnd)
	late := stress.Quantile(samples[3*quarter:], lowEnd)
	for part := range slices.Chunk(samples, len(samples)/10+1) {
		t.Logf("node %d, by tenths of the run: %+v", samples[0].Node, stress.Quantile(part, lowEnd))
	}
	t.Logf("node %d: second quarter %+v; last quarter %+v", samples[0].Node, early, late)
	if late.Memory > tolerance*early.Memory || late.Disk > tolerance*early.Disk ||
		late.Inodes > tolerance*early.Inodes || late.Descriptors > tolerance*early.Descriptors {
		t.Error("resource use grew by more than a fifth")
	}
}
