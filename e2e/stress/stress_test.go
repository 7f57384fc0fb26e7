package stress_test

import (
	"flag"
	"math/rand/v2"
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
	run, duration := stress.Run, 20*time.Second
	if *soak > 0 {
		run, duration = stress.Soak, *soak
	}
	result, err := run(*seed, duration)
	if errs := result.BystanderErrors; len(errs) > 0 { // first, because they may explain err
		t.Errorf("the ordinary tenant got %d errors:\n%s", len(errs), strings.Join(errs, "\n"))
	}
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
	t.Logf("slowest read: %v during %s", result.SlowestRead, result.SlowestReadDuring)
	peak := result.Peak()
	t.Logf("peak %+v; %d operations of the ordinary tenant", peak, result.BystanderOps)
	if peak.Memory > 1 || peak.Disk > 1.05 || peak.Inodes >= 1 { // guarantee C6 gives the disk 5%
		t.Errorf("a node exceeded a limit: peak use is %+v\n%s", peak, strings.Join(result.Excesses, "\n"))
	}
	if *soak > 0 {
		t.Log("memory at rest:\n" + strings.Join(result.MemoryAtRest, "\n"))
		for node, rests := range result.AtRest {
			t.Logf("node %d at rest: first %+v; last %+v", node, rests[0], rests[1])
			checkFlat(t, rests[0], rests[1])
		}
	}
}

// checkFlat compares what one node holds during two rests.
func checkFlat(t *testing.T, first, last stress.Sample) {
	const tolerance = 1.2
	const diskTolerance = 0.02 // of the limit, because little is on the disk beside cached objects
	if last.Memory > tolerance*first.Memory || last.Descriptors > tolerance*first.Descriptors {
		t.Error("memory or descriptors grew by more than a fifth")
	}
	if last.Disk > first.Disk+diskTolerance || last.Inodes > first.Inodes+diskTolerance {
		t.Error("files other than cached objects grew")
	}
}
