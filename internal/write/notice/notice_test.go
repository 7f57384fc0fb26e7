package notice

import (
	"fmt"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

var bucket = objstore.Bucket{Origin: "https://origin", Name: "checkpoints"}

type memoryState struct{ files sync.Map }

func (s *memoryState) ReadState(name string, _ int64) ([]byte, error) {
	data, ok := s.files.Load(name)
	if !ok {
		return nil, fs.ErrNotExist
	}
	return data.([]byte), nil
}

func (s *memoryState) WriteState(name string, data []byte) error {
	s.files.Store(name, data)
	return nil
}

// A fixture is a cluster whose nodes share one process table.
type fixture struct {
	*rpctest.Cluster
	services []*Service
	boot     time.Time

	mu        sync.Mutex
	processes map[uint32][]process.Program // the running ones, with their ancestors
	lastID    uint32
}

func newFixture(t *testing.T, size int) *fixture {
	x := &fixture{Cluster: rpctest.New(size), boot: time.Now(), processes: make(map[uint32][]process.Program)}
	t.Cleanup(x.Close)
	for _, n := range x.Nodes {
		x.services = append(x.services, x.serve(n, new(memoryState)))
	}
	return x
}

// serve does not start Run, so that only the arbiters carry a failure unless a test replicates.
func (x *fixture) serve(n *rpctest.Node, state StateStore) *Service {
	joined := make(chan struct{})
	close(joined)
	s := New(Config{
		Joined:   joined,
		Endpoint: n.Endpoint,
		Overlay:  replicated.NewOverlay(n.Endpoint, x.History.Current),
		Table:    x.History.Current,
		State:    state,
		Logger:   slog.New(slog.DiscardHandler),
	})
	s.processes = inspector{
		ancestors: x.ancestors,
		exited:    func(p process.Program) bool { return x.ancestors(p.ID) == nil },
		uptime:    func() time.Duration { return time.Since(x.boot) },
	}
	return s
}

func (x *fixture) mount(node int) *Mount { return x.services[node].Mount(bucket, "run/", "a", "a") }

func (x *fixture) ancestors(id uint32) []process.Program {
	x.mu.Lock()
	defer x.mu.Unlock()
	return slices.Clone(x.processes[id])
}

func (x *fixture) start(parent process.Program, command uint64) process.Program {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.lastID++
	p := process.Program{ID: x.lastID, Started: time.Since(x.boot), Command: command}
	x.processes[p.ID] = append([]process.Program{p}, x.processes[parent.ID]...)
	return p
}

func (x *fixture) exit(p process.Program) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.processes, p.ID)
}

func TestEveryNodeSeesFailuresAtOnce(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	synctest.Test(t, func(t *testing.T) {
		x := newFixture(t, 3+rng.IntN(6))
		frozen := rng.IntN(len(x.Nodes))
		x.Nodes[frozen].Frozen.Store(true)
		anyMount := func() *Mount { return x.mount((frozen + 1 + rng.IntN(len(x.Nodes)-1)) % len(x.Nodes)) }
		want := make(map[string]bool)
		for range 200 {
			key := fmt.Sprint("run/", rng.IntN(3))
			if rng.IntN(3) == 0 {
				anyMount().Failed(t.Context(), key, 1, process.Program{})
				want[key] = true
			} else {
				anyMount().Stored(t.Context(), key, 1, 0)
				delete(want, key)
			}
			got := anyMount().Protecting(t.Context(), key, 0)
			if got.Count != len(want) || got.HasKey != want[key] || got.Count > 0 && !want[got.First] {
				t.Fatalf("failures = %+v, want %v", got, want)
			}
		}
	})
}

func TestFailureOutlastsItsNodeAndArbiters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFixture(t, 6)
		for i, n := range x.Nodes {
			n.Go(x.services[i].Run)
		}
		m := x.mount(0)
		m.Failed(t.Context(), "run/f", 1, process.Program{})
		time.Sleep(time.Second)
		doomed := append(m.service.arbiters(m.bucket), x.Nodes[0].ID)
		survivor := slices.IndexFunc(x.Nodes, func(n *rpctest.Node) bool { return !slices.Contains(doomed, n.ID) })
		for i, n := range x.Nodes {
			if i != survivor {
				x.Kill(n)
			}
		}
		x.services[survivor] = x.serve(x.Nodes[survivor], x.services[survivor].cfg.State)
		if got := x.mount(survivor).Under(t.Context(), "run/", 0); got.First != "run/f" {
			t.Errorf("failures = %+v", got)
		}
	})
}

func TestRestartedNodeWaitsToJoin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFixture(t, 3)
		x.mount(0).Failed(t.Context(), "run/f", 1, process.Program{})
		x.services[1] = x.serve(x.Nodes[1], new(memoryState)) // it was down meanwhile
		joined := make(chan struct{})
		time.AfterFunc(time.Second, func() { close(joined) })
		cfg := &x.services[1].cfg
		cfg.Joined = joined
		cfg.Table = func() *ring.Table {
			select {
			case <-joined:
				return x.History.Current()
			default:
				return new(ring.Table)
			}
		}
		if got := x.mount(1).Protecting(t.Context(), "run/old", 0); got.First != "run/f" {
			t.Errorf("failures = %+v", got)
		}
	})
}

func TestFailuresAreIsolatedAndBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFixture(t, 1)
		s := x.services[0]
		flooder := s.Mount(bucket, "run/", "b", "b")
		s.failures.charged[flooder.tenant] = tableBytes/2 - 10*entryBytes
		s.failures.used = s.failures.charged[flooder.tenant]
		for i := range 100 {
			flooder.Failed(t.Context(), fmt.Sprint("run/", i, strings.Repeat("x", 900)), 1, process.Program{})
		}
		if got := flooder.Under(t.Context(), "run/any/", 0); got.First != "run/" || len(s.failures.byID) > 10 {
			t.Errorf("%d entries and %+v, want a few and a summary", len(s.failures.byID), got)
		}
		x.mount(0).Failed(t.Context(), "run/f", 1, process.Program{})
		parent := s.Mount(bucket.Shared(), "", "a", "a")
		for key, want := range map[string]int{"run/old": 1, "run2/old": 0, "old": 0} {
			if got := parent.Protecting(t.Context(), key, 0); got.Count != want {
				t.Errorf("%s: failures = %+v, want %d", key, got, want)
			}
		}
	})
}

func TestOnlyNewRunSupersedesFailure(t *testing.T) {
	const shell, script, save, other, rm = 1, 2, 3, 4, 5
	type job struct {
		*fixture
		shell, script, writer process.Program
		store                 func(p process.Program, size int64) process.Program
	}
	tests := map[string]struct {
		caller func(job) process.Program
		want   int
	}{
		"the script": {func(j job) process.Program { return j.store(j.script, 1<<30) }, 1},
		"rm after the next shard": {func(j job) process.Program {
			j.store(j.start(j.script, save), 1<<30)
			return j.start(j.script, rm)
		}, 1},
		"rm in a subshell":  {func(j job) process.Program { return j.start(j.start(j.script, script), rm) }, 1},
		"a marker's writer": {func(j job) process.Program { return j.store(j.start(j.script, other), 100) }, 1},
		"the same command":  {func(j job) process.Program { return j.start(j.script, save) }, 0},
		"new arguments":     {func(j job) process.Program { return j.store(j.start(j.script, other), 1<<20) }, 0},
		"the script again": {func(j job) process.Program {
			j.exit(j.script)
			return j.start(j.start(j.shell, script), rm)
		}, 0},
		"another script": {func(j job) process.Program {
			j.exit(j.script)
			next := j.start(j.shell, other)
			j.store(j.start(next, save), 1<<20)
			return j.start(next, rm)
		}, 0},
		"a job beside the running script": {func(j job) process.Program { // whose rm is yet to come
			return j.store(j.start(j.shell, other), 1<<30)
		}, 1},
		"a job in another terminal": {func(j job) process.Program {
			j.exit(j.script)
			return j.store(j.start(j.start(process.Program{}, shell), other), 1<<20)
		}, 0},
		"a job beside the running writer": {func(j job) process.Program {
			j.processes[j.writer.ID] = []process.Program{j.writer}
			return j.store(j.start(j.shell, save), 1<<30)
		}, 1},
	}
	for name, tt := range tests {
		synctest.Test(t, func(t *testing.T) {
			j := job{fixture: newFixture(t, 2)}
			j.shell = j.start(process.Program{}, shell)
			j.script = j.start(j.shell, script)
			j.writer = j.start(j.script, save)
			j.mount(0).Failed(t.Context(), "run/2/shard-0", 1<<30, j.writer)
			j.exit(j.writer)
			m := j.mount(1)
			j.store = func(p process.Program, size int64) process.Program {
				m.Stored(t.Context(), "run/other", size, p.ID)
				return p
			}
			got := m.Protecting(t.Context(), "run/1/shard-0", tt.caller(j).ID)
			elsewhere := j.mount(0).Under(t.Context(), "run/", 0)
			if got.Count != tt.want || elsewhere.Count != tt.want {
				t.Errorf("%s: failures = %+v and %+v, want %d", name, got, elsewhere, tt.want)
			}
		})
	}
}

func TestGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFixture(t, 5)
		for i := range x.Nodes {
			before := x.mount(0).Generation(t.Context())
			if again := x.mount(i).Generation(t.Context()); before == 0 || again != before {
				t.Errorf("generations %d and %d without a change", before, again)
			}
			x.services[i].Mount(bucket, "", "b", "b").Advance(t.Context())
			if x.mount(0).Generation(t.Context()) == before {
				t.Errorf("the change on node %d is not visible", i)
			}
		}
	})
}
