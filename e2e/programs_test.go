package e2e_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

var programs = flag.Int("programs", 1, "number of random programs that TestRandomPrograms runs in each durability mode")

const (
	programSteps = 200
	// requestsPerRestart is the mean number of origin requests between two restarts of the daemon.
	requestsPerRestart = 80
)

// Random programs must behave as on a local disk, while the daemon restarts and the origin fails.
func TestRandomPrograms(t *testing.T) {
	forEachProgram(t, writeTest.compareWithDisk)
}

// forEachProgram calls run for each seed in both durability modes. Each seed has a new cluster, because the mounts
// of earlier seeds would slow down every restart and count in the nodes' metrics.
func forEachProgram(t *testing.T, run func(w writeTest, seed uint64)) {
	for i := range uint64(*programs) {
		t.Run(fmt.Sprint(seed+i), func(t *testing.T) {
			c := start(t, cluster.Options{Nodes: 2, Keeper: true})
			t.Run("bucket", func(t *testing.T) { run(newWriteTest(t, c), seed+i) })
			t.Run("peer", func(t *testing.T) { run(newWriteTest(t, c, peerDurability), seed+i) })
		})
	}
}

// compareWithDisk runs one random program on a local disk and on the first mount. The results of its
// calls must be equal, and so must its files on both mounts and in the bucket.
func (w writeTest) compareWithDisk(seed uint64) {
	run := func(args ...string) (string, error) {
		args = append([]string{"py/program.py", fmt.Sprint(seed), fmt.Sprint(programSteps)}, args...)
		return command(w.T, 5*time.Minute, "python3", args...)
	}
	disk := w.TempDir() + "/"
	want, err := run(disk, "reference")
	w.ok(err)
	var got string
	w.underFaults(seed, func() { got, err = run(w.a) })
	wantLines := strings.Split(want, "\n")
	gotLines := append(strings.Split(got, "\n"), "")
	for i, line := range wantLines {
		if gotLines[i] != line {
			history := strings.Join(wantLines[max(0, i-60):i], "\n")
			w.Fatalf("after\n%s\nthe mount gives\n%s\nand the disk\n%s", history, gotLines[i], line)
		}
	}
	w.ok(err)
	w.syncAfterLosses()
	files := w.contents(disk)
	for _, root := range []string{w.a, w.b} {
		w.wantSameNames(w.contents(root), files)
	}
	for name, content := range files {
		if link, ok := strings.CutSuffix(name, "@"); ok {
			w.wantLink(w.b+link, content)
		} else if !strings.HasSuffix(name, "/") {
			w.want(name, content)
		}
	}
	w.wantSynced()
	w.wantNoStagingFiles()
}

func (w writeTest) wantSameNames(got, want map[string]string) {
	w.Helper()
	gotNames := slices.Sorted(maps.Keys(got))
	wantNames := slices.Sorted(maps.Keys(want))
	if !slices.Equal(gotNames, wantNames) {
		w.Errorf("files = %q, want %q", gotNames, wantNames)
	}
}

// underFaults calls run while the origin fails some requests and the first node is killed or upgraded
// shortly after random ones.
func (w writeTest) underFaults(seed uint64, run func()) {
	rng := rand.New(rand.NewPCG(seed, 1))
	fail := origin.Sometimes(seed, 0.02, nil,
		func(*rand.Rand) *origin.Fault { return &origin.Fault{Status: 503} },
		func(*rand.Rand) *origin.Fault { return &origin.Fault{Status: 500} },
		func(*rand.Rand) *origin.Fault { return &origin.Fault{Delay: 50 * time.Millisecond} })
	var untilRestart atomic.Int64
	due := make(chan struct{}, 1)
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if untilRestart.Add(-1) == 0 {
			due <- struct{}{}
		}
		return fail(r)
	})
	defer w.c.Origin.SetFault(nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		run()
	}()
	for restarts := 0; ; restarts++ {
		untilRestart.Store(1 + rng.Int64N(2*requestsPerRestart))
		select {
		case <-done:
			w.Log("restarts:", restarts)
			return
		case <-due:
		}
		time.Sleep(time.Duration(rng.Int64N(1<<rng.IntN(16))) * time.Microsecond)
		if rng.IntN(4) == 0 {
			w.upgrade()
		} else {
			w.restart()
		}
	}
}

// After a close, an exit or a kill, the next step of a program can run on any node.
func TestRandomProgramsAcrossNodes(t *testing.T) {
	const steps = "120"
	c := start(t, cluster.Options{Nodes: 3})
	for i := range uint64(*programs) {
		for mode, flags := range map[string][]string{"bucket": nil, "peer": {peerDurability}} {
			t.Run(fmt.Sprint(mode, "-", seed+i), func(t *testing.T) {
				w := newWriteTest(t, c, flags...)
				third := mountOn(t, c.Nodes[1], bucketURI+w.prefix, w.flags...)
				disk := t.TempDir() + "/"
				out, err := command(t, 5*time.Minute, "python3", "py/nodes.py", fmt.Sprint(seed+i), steps, disk, w.a, w.b, third)
				if err != nil {
					t.Fatalf("%s\n%v", tail(out, 2000), err)
				}
				files := w.contents(disk)
				w.wantSameNames(w.contents(third+"/"), files)
				for _, dir := range []string{w.a, w.b} {
					_, _ = c.Nodes[0].Command("sync", dir) // reports the checkpoints that were set aside
				}
				for name, content := range files {
					if !strings.HasSuffix(name, "/") {
						w.want(name, content)
					}
				}
			})
		}
	}
}
