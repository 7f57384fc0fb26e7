package e2e_test

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/origin"
)

// Two jobs share a prefix on two nodes. Each save is a new process with other arguments, and meets a fault
// that ends with a repair, a restart of the daemon or a kill of the job.
func TestRandomSaves(t *testing.T) {
	forEachProgram(t, writeTest.randomSaves)
}

func saveFault(kind string, r origin.Request) *origin.Fault {
	switch {
	case kind == "outage" && r.Op == origin.OpOther:
		return &origin.Fault{Status: 503}
	case kind == "multipart" && r.Multipart:
		return &origin.Fault{Status: 403}
	case kind == "quota" && r.Method == http.MethodPut && !strings.HasSuffix(r.Key, ".done"):
		return &origin.Fault{Status: 400, Code: "QuotaExceeded"}
	}
	return nil
}

func (w writeTest) randomSaves(seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 2))
	faults := []string{"outage", "multipart", "quota"}
	rng.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
	safe := make(map[string]int) // the latest step that each job has completed
	for step, fault := range slices.Concat([]string{"none"}, faults, []string{"none"}) {
		w.c.Origin.Reset()
		w.c.Origin.SetFault(func(r origin.Request) *origin.Fault { return saveFault(fault, r) })
		jobs := make(map[string]*job)
		styles := make(map[string]string)
		for i, name := range []string{"x", "y"} {
			size := 1 + rng.IntN(1<<18)
			if fault == "multipart" && i == 0 {
				size = multipartBytes
			}
			styles[name] = []string{"plain", "rename", "fsync"}[rng.IntN(3)]
			mounts := []string{w.a, w.b}
			jobs[name] = w.startJob("python3", "py/saves.py", name, fmt.Sprint(step), styles[name], fmt.Sprint(size),
				mounts[i], mounts[1-i])
		}
		ending := []string{"repair", "restart", "kill"}[rng.IntN(3)]
		w.Log("step", step, fault, styles, ending)
		if fault != "none" {
			w.endFault(ending, jobs, safe)
		}
		for name, j := range jobs {
			err := j.wait()
			// A rename can meet the fault only if the close before it has returned too early.
			mayFail := fault != "none" && (ending == "kill" || styles[name] == "fsync")
			if err == nil {
				safe[name] = step
			} else if !mayFail {
				w.Errorf("job %s, step %d: %v", name, step, err)
			}
		}
		w.syncAfterLosses()
		w.wantCheckpoints(safe)
	}
	w.wantNoStagingFiles()
	if !slices.Contains(w.flags, peerDurability) { // there, unused replicas expire with the journal's clock
		for _, n := range w.c.Nodes {
			w.awaitMetric(n, "shardwell_staging_bytes", 0)
		}
	}
}

// endFault waits until the jobs have met the fault, and then removes it.
func (w writeTest) endFault(ending string, jobs map[string]*job, safe map[string]int) {
	waitFor(w.T, "the jobs meet the fault", func() bool {
		failed := w.c.Origin.Requests().Where(func(r origin.Request) bool { return r.Fault })
		return len(failed) >= 4 || (jobs["x"].ended() && jobs["y"].ended())
	})
	switch ending {
	case "restart":
		w.restart()
		w.ok(w.c.WaitMembers(len(w.c.Nodes)))
	case "kill":
		for _, j := range jobs {
			j.signal(syscall.SIGKILL)
			_ = j.wait() // the caller looks at the result
		}
		if !slices.Contains(w.flags, peerDurability) { // there, the bucket is still changing
			w.wantCheckpoints(safe)
		}
	}
	w.c.Origin.SetFault(nil)
}

// wantCheckpoints checks that each marker in the bucket has its shards, and that no job has lost its step.
func (w writeTest) wantCheckpoints(safe map[string]int) {
	w.Helper()
	for name, want := range safe {
		latest := -1
		for object := range w.s3.ListObjects(w.Context(), bucket, minio.ListObjectsOptions{Prefix: w.prefix + name}) {
			var step int
			if _, err := fmt.Sscanf(object.Key, w.prefix+name+"-%d.done", &step); err != nil {
				continue
			}
			latest = max(latest, step)
			for rank := range 2 {
				if got := w.stored(fmt.Sprintf("%s-%d.%d", name, step, rank)); !strings.HasPrefix(got, fmt.Sprint(step)) {
					w.Errorf("%s marks a checkpoint whose shard %d is %.20q", object.Key, rank, got)
				}
			}
		}
		if latest < want {
			w.Errorf("job %s has completed step %d, but the bucket has step %d", name, want, latest)
		}
	}
}
