package load

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Parameters of a Scenario's dataset.
const (
	scenarioFiles  = 24
	scenarioBytes  = 1<<20 + 4097
	scenarioNames  = 400
	scenarioBucket = "data"
	lateBy         = 150 * time.Millisecond // origin latency for lookups of new names
)

// A Scenario is a two-node cluster with keepers and a workload on the first node. The workload
// reads from the local disk, the peer and the origin.
type Scenario struct {
	C     *cluster.Cluster
	Node  *cluster.Node // the node that is restarted
	Kills []Restart

	spec  Spec
	procs []*Process
	rnd   *rand.Rand
}

// Restart records one restart of the daemon.
type Restart struct {
	Ended  time.Time
	Served time.Time // when the new daemon first responded
}

// StartScenario starts the cluster and the workload. The caller must close the Scenario, even after
// an error.
func StartScenario(seed uint64) (*Scenario, error) {
	c, err := cluster.Start(cluster.Options{Nodes: 2, Keeper: true})
	s := &Scenario{C: c, rnd: rand.New(rand.NewPCG(seed, 7))}
	if err != nil {
		return s, err
	}
	s.Node = c.Nodes[0]
	s.spec = Spec{Files: scenarioFiles, Size: scenarioBytes, Names: scenarioNames, Seed: seed}
	if err := s.fill(); err != nil {
		return s, err
	}
	c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if strings.Contains(r.Key, "late-") {
			return &origin.Fault{Delay: lateBy}
		}
		return nil
	})
	s.spec.Cached, err = s.Node.Mount("s3://" + scenarioBucket + "/kept")
	if err != nil {
		return s, err
	}
	s.spec.Streamed, err = s.Node.Mount("s3://"+scenarioBucket+"/streamed", "--cache-policy", "none")
	if err != nil {
		return s, err
	}
	s.spec.Many = filepath.Join(s.spec.Cached, "many")
	for _, mapped := range []bool{false, true} {
		spec := s.spec
		spec.Mapped, spec.Late = mapped, !mapped
		p, err := Start(spec)
		if err != nil {
			return s, err
		}
		s.procs = append(s.procs, p)
	}
	return s, nil
}

func (s *Scenario) fill() error {
	ctx := context.Background()
	if err := s.C.Origin.MakeBucket(ctx, scenarioBucket); err != nil {
		return err
	}
	for i := range scenarioFiles {
		for _, dir := range []string{"kept/", "streamed/"} {
			data := s.spec.Content(i)
			if _, err := s.C.Origin.Put(ctx, scenarioBucket, dir+Name(i), data.Reader(), data.Size); err != nil {
				return err
			}
		}
	}
	for i := range scenarioNames {
		if _, err := s.C.Origin.Put(ctx, scenarioBucket, "kept/many/"+Name(i), bytes.NewReader(nil), 0); err != nil {
			return err
		}
	}
	return nil
}

// Stop stops the workloads and returns their combined report.
func (s *Scenario) Stop() (sum Report, err error) {
	for _, p := range s.procs {
		r, stopErr := p.Stop()
		err = errors.Join(err, stopErr)
		sum.Ops += r.Ops
		sum.Failed += r.Failed
		sum.Errors = append(sum.Errors, r.Errors...)
		sum.Wrong = append(sum.Wrong, r.Wrong...)
		sum.Slow = append(sum.Slow, r.Slow...)
	}
	s.procs = nil
	return sum, err
}

// Readers returns the process ids of the readers.
func (s *Scenario) Readers() (all []int) {
	for _, p := range s.procs {
		all = append(all, p.Pid())
	}
	return all
}

// Close kills the workloads and closes the cluster.
func (s *Scenario) Close() error {
	for _, p := range s.procs {
		p.Kill()
	}
	if s.C == nil {
		return nil
	}
	return s.C.Close()
}

// Kill sends SIGKILL to the daemon after a random delay and restarts it. One delay in five is five
// times longer, so that slow origin requests can complete.
func (s *Scenario) Kill(within time.Duration) error {
	if s.rnd.IntN(5) == 0 {
		within *= 5
	}
	time.Sleep(time.Duration(s.rnd.Int64N(int64(within))))
	m := Restart{Ended: time.Now()}
	if err := s.Node.Crash(); err != nil {
		return err
	}
	if err := s.Node.Launch(); err != nil {
		return err
	}
	return s.served(m)
}

// Upgrade replaces the daemon with program. With standby, the new daemon starts first and takes
// over; otherwise the old one stops first.
func (s *Scenario) Upgrade(program string, standby bool) error {
	old := s.Node.Proc
	s.C.Tools.Shardwell = program
	m := Restart{Ended: time.Now()}
	if !standby {
		if err := s.Node.Stop(); err != nil {
			return err
		}
		if err := s.Node.Launch(); err != nil {
			return err
		}
		return s.served(m)
	}
	s.Node.SetFlags("--take-over", "now")
	err := s.Node.Launch()
	s.Node.SetFlags()
	if err != nil {
		return err
	}
	code, err := old.Wait(time.Minute)
	if err != nil || code != 0 {
		return fmt.Errorf("the old daemon exited with %d, %w", code, err)
	}
	return s.served(m)
}

// served waits until the mounts respond.
func (s *Scenario) served(m Restart) error {
	for _, dir := range []string{s.spec.Cached, s.spec.Streamed} {
		var st unix.Statfs_t
		if err := unix.Statfs(dir, &st); err != nil {
			return fmt.Errorf("mount %s after a restart: %w\n%s", dir, err, s.C.Logs(10))
		}
	}
	m.Served = time.Now()
	s.Kills = append(s.Kills, m)
	if !s.Node.Running() {
		return fmt.Errorf("daemon exited:\n%s", s.C.Logs(10))
	}
	return nil
}

// Stalls returns the longest call that overlapped each restart, ignoring calls that the origin
// delayed.
func (s *Scenario) Stalls(r Report) []Call {
	all := make([]Call, len(s.Kills))
	for i, k := range s.Kills {
		for _, c := range r.Slow {
			if c.What != "late" && c.Began <= k.Served.UnixNano() && c.Began+c.Took >= k.Ended.UnixNano() && c.Took > all[i].Took {
				all[i] = c
			}
		}
	}
	return all
}

// BuildNext builds a binary that differs only in its version.
func BuildNext(t cluster.Tools, to string) error {
	cmd := exec.Command("go", "build", "-o", to, "-ldflags", "-s -X github.com/shardwell/shardwell/internal/node.Version=next", "./cmd/shardwell")
	cmd.Dir, cmd.Env = t.Root, append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build: %w\n%s", err, out)
	}
	return nil
}

// Stuck returns the processes that have a thread in uninterruptible sleep.
func Stuck(pids []int) (all []int) {
	for _, pid := range pids {
		tasks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", pid))
		for _, t := range tasks {
			if text, err := os.ReadFile(t); err == nil && bytes.Contains(text, []byte("State:\tD")) {
				all = append(all, pid)
				break
			}
		}
	}
	return all
}
