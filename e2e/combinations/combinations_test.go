//go:build combinations

package combinations

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/e2e/faulty"
	"github.com/shardwell/shardwell/e2e/origin"
)

var (
	base     = flag.String("base", "", "an earlier `binary` to compare with")
	selected = flag.String("cases", "", "run the generated cases that match this `pattern`, and any other that it names in full")

	onlyPairs = flag.Bool("only-pairs", false, "generate only as many cases as are needed for every pair of settings")
)

const (
	maxCostRatio = 1.25
	// costRuns is how often a case must cost too much before it fails. Timing decides how much work a fault repeats.
	costRuns = 5
)

// intendedLookups holds the metadata requests that a task adds on purpose, by the commit of the base. The changelog
// must explain each entry.
var intendedLookups = map[string]map[string]float64{
	"60d1ba62": {"shards": 4}, // the second mount lists the directories again, where that base used old listings
}

// allowance returns the entry of intendedLookups for a combination. The path of the base contains its commit.
func allowance(c combination) float64 {
	for commit, byTask := range intendedLookups {
		if strings.Contains(*base, commit) {
			return byTask[c[task]]
		}
	}
	return 0
}

func TestMain(m *testing.M) {
	faulty.Main()
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestCombinations(t *testing.T) {
	pattern, err := regexp.Compile(*selected)
	must(t, err)
	generated := generate(*onlyPairs)
	cases := slices.DeleteFunc(everyCombination(), func(c combination) bool {
		matches := slices.Contains(generated, c) && pattern.MatchString(c.String())
		return !matches && !strings.Contains(*selected, c.String())
	})
	if len(cases) == 0 {
		t.Fatalf("no case matches %q; a name looks like %s", *selected, generated[0])
	}
	expected := make(map[string]string)
	for name, task := range tasks {
		oracle := &localDir{dir: t.TempDir() + "/set"}
		must(t, task.data.write(putInto(oracle.dir)))
		task.run(oracle)
		must(t, oracle.err)
		expected[name] = oracle.output
	}
	for _, c := range cases {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()
			check(t, c, expected[c[task]])
		})
	}
}

func check(t *testing.T, c combination, want string) {
	for range costRuns {
		now := try(t, c, "", want)
		if now.err != nil {
			t.Errorf("%v\n%s", now.err, now.logs)
		}
		t.Log("this build:", now.cost)
		if *base == "" || len(c.refusals()) > 0 {
			return
		}
		before := try(t, c, *base, want)
		if before.err != nil {
			t.Log("the base fails:", before.err)
			return
		}
		t.Log("the base:  ", before.cost)
		if now.err != nil {
			t.Fatal("REGRESSION: the base passes")
		}
		tooManyRequests := float64(len(now.cost))-allowance(c) > maxCostRatio*float64(len(before.cost))
		tooManyBytes := float64(now.cost.Bytes()) > maxCostRatio*float64(before.cost.Bytes())
		tooManyLookups := lookups(now.cost)-allowance(c) > maxCostRatio*lookups(before.cost)
		if !tooManyRequests && !tooManyLookups && !tooManyBytes {
			return
		}
	}
	t.Errorf("REGRESSION: over %v times the base's requests or bytes in each of %d runs", maxCostRatio, costRuns)
}

// lookups counts the requests for metadata. In the total, the downloads of a first epoch would hide them.
func lookups(rs origin.Requests) float64 {
	return float64(len(rs.Of(origin.OpHead)) + len(rs.Of(origin.OpList)))
}

// An outcome is what one build made of a combination.
type outcome struct {
	err  error           // nil for the oracle's result or a promised refusal
	cost origin.Requests // none for a directory
	logs string
}

func try(t *testing.T, c combination, binary, want string) outcome {
	s := &site{t: t, combination: c}
	defer s.close()
	s.start(binary)
	tasks[c[task]].run(s)
	s.do(s.checkEncryption)
	// Hedges, and the number of arrivals that get prefetched, depend on the speed of the machine.
	counts := func(r origin.Request) bool { return r.Op != origin.OpGet || !isArrival(r) }
	cost := s.Origin.Requests().WithoutHedges().Where(counts)
	s.do(func() error { return s.checkDownloads(cost) })
	s.do(s.checkOldData)
	return outcome{judge(c, s.result, want), cost, s.Logs(15)}
}

func judge(c combination, got result, want string) error {
	refusal := strings.Join(c.refusals(), "|")
	switch {
	case refusal != "":
		if !regexp.MustCompile(refusal).MatchString(fmt.Sprint(got.err)) {
			return fmt.Errorf("want the error %q, got: %v", refusal, got.err)
		}
	case got.err != nil:
		return got.err
	case got.output != want:
		return fmt.Errorf("the output is\n%.2000s\nbut a local directory gives\n%.2000s", got.output, want)
	}
	return nil
}
