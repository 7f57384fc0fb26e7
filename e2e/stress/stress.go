// Package stress runs hostile and ordinary tenants against real nodes with small limits, and
// measures whether the limits hold.
//
// Hostile tenants draw attacks with random parameters from a seeded generator, and may get any
// error. An ordinary tenant reads, lists, writes and mounts meanwhile, and must get none. The seed
// determines each attack, but not how the attacks interleave. The package needs root, loop devices and Python.
package stress

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/csi"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// The limits of each node. They are small, so that an attack reaches them in seconds.
const (
	memoryBytes  = 256 << 20
	cacheBytes   = 64 << 20
	minFreeBytes = 32 << 20
	diskBytes    = 192 << 20
	diskInodes   = 4096
)

const (
	bucket = "data"
	// hostileTenants attack at the same time, each from its own namespace.
	hostileTenants = 3
	// attackTime ends an attack that has not finished by itself.
	attackTime = 4 * time.Second
	// nodes is two, so that one node owns data for tenants that have no volume on it.
	nodes = 2
)

// A Result holds the observations of a run.
type Result struct {
	Samples           []Sample        // in time order
	AtRest            [nodes][]Sample // by node and rest; Disk and Inodes exclude cached objects
	BystanderErrors   []string        // of the ordinary tenant and of health checks, and leaks of data
	BystanderOps      int             // completed operations, including the failed ones
	SlowestRead       time.Duration   // of the ordinary tenant, from open to the last byte
	SlowestReadDuring string          // the attacks at that time
	Attacks           map[string]int  // how often each attack ran
	Refusals          map[string]int  // how often each attack got an error
	LastRefusal       map[string]string
	Excesses          []string // each new peak above a limit, with the attacks in progress
	MemoryAtRest      []string // what each node's memory consisted of, in each rest
	Logs              string   // the last lines of each process
}

// A run is the state that all tenants share.
type run struct {
	cluster *cluster.Cluster
	driver  *csi.Driver // of the first node
	store   *s3test.Store
	disks   []disk

	ordinary  *tenant
	sharedDir string // an origin directory

	tenantOrigin *origin.Origin // an allowed endpoint that the hostile tenants run

	attackers [hostileTenants]*attacker
	order     *rand.Rand   // of the first attacks
	working   sync.RWMutex // read-locked by the ordinary tenant's operations, and locked during a rest

	mu      sync.Mutex
	result  Result
	current [hostileTenants]string // the latest attack of each tenant
}

// Run attacks a new cluster for the given duration, and at least until every attack has run once.
// The error reports a failure of the setup, the measurement or the cleanup, or a node that exited.
func Run(seed uint64, duration time.Duration) (Result, error) {
	return runCluster(seed, func(r *run) error { return r.attack(allAttacks, duration) })
}

// Soak is like [Run], but also lets the nodes rest after a third of the attacks and at the end, and sets
// Result.AtRest. What a node holds at rest should not depend on how long it has been attacked. Its
// caches of names have fixed sizes but fill slowly, so the first sixth has only attacks that fill them.
func Soak(seed uint64, duration time.Duration) (Result, error) {
	return runCluster(seed, func(r *run) error {
		for _, step := range []func() error{
			func() error { return r.attack(nameAttacks, duration/6) },
			func() error { return r.attack(allAttacks, duration/6) },
			r.rest,
			func() error { return r.attack(allAttacks, duration*2/3) },
			r.rest,
		} {
			if err := step(); err != nil {
				return err
			}
		}
		return nil
	})
}

func runCluster(seed uint64, schedule func(*run) error) (result Result, err error) {
	dir, err := os.MkdirTemp("", "shardwell-stress-")
	if err != nil {
		return result, err
	}
	defer os.RemoveAll(dir)
	r := &run{result: Result{
		Attacks:     make(map[string]int),
		Refusals:    make(map[string]int),
		LastRefusal: make(map[string]string),
	}}
	err = r.start(dir)
	if err == nil {
		err = r.runTenants(seed, schedule)
	}
	if r.driver != nil {
		err = errors.Join(err, r.driver.Close())
	}
	if r.tenantOrigin != nil {
		err = errors.Join(err, r.tenantOrigin.Close())
	}
	if r.cluster != nil {
		r.result.Logs = r.cluster.Logs(20)
		err = errors.Join(err, r.cluster.Close())
	}
	return r.result, err
}

func (r *run) start(dir string) (err error) {
	r.store, err = s3test.NewStore(dir, bucket)
	if err != nil {
		return err
	}
	r.sharedDir, err = os.MkdirTemp(dir, "shared")
	if err != nil {
		return err
	}
	r.cluster, err = cluster.Start(cluster.Options{
		Origin:    origin.Options{Store: hostileOrigin(r.store)},
		CacheSize: fmt.Sprint(cacheBytes),
		Flags:     []string{"--memory", fmt.Sprint(memoryBytes), "--min-free", fmt.Sprint(minFreeBytes)},
		Keeper:    true,
	})
	if err != nil {
		return err
	}
	for i := range nodes {
		d, err := mountDisk(filepath.Join(r.cluster.Cage.Dir, fmt.Sprint("n", i+1), "cache")) // the next node's
		if err != nil {
			return err
		}
		r.disks = append(r.disks, d)
		if _, err := r.cluster.AddNode("--origin-dir", r.sharedDir); err != nil {
			return err
		}
	}
	if err := r.cluster.WaitMembers(nodes); err != nil {
		return err
	}
	r.tenantOrigin, err = origin.Start(r.cluster.Cage, origin.Options{Name: "tenant", Store: hostileOrigin(r.store)})
	if err != nil {
		return err
	}
	r.driver, err = csi.Start(r.cluster, r.cluster.Nodes[0], "--allow-node-writes", "*=*", "--log-level", "warn",
		"--allow-endpoint", r.tenantOrigin.Endpoint())
	return err
}

// runTenants runs schedule while the ordinary tenant works and the nodes are measured.
func (r *run) runTenants(seed uint64, schedule func(*run) error) (err error) {
	ordinary, err := newBystander(r, seed)
	defer func() { err = errors.Join(err, ordinary.unpublishAll()) }()
	if err != nil {
		return err
	}
	r.ordinary = ordinary.tenant
	r.order = rand.New(rand.NewPCG(seed, 0))
	for i := range hostileTenants {
		h := &attacker{
			tenant: &tenant{run: r, namespace: fmt.Sprint("hostile", i)},
			rng:    rand.New(rand.NewPCG(seed, uint64(i+1))),
		}
		defer func() { err = errors.Join(err, h.unpublishAll()) }()
		if err := h.publishHome(); err != nil {
			return err
		}
		r.attackers[i] = h
	}
	ctx, stop := context.WithCancel(context.Background())
	var sampleErr error
	var observers sync.WaitGroup
	observers.Go(func() { sampleErr = r.sample(ctx) })
	observers.Go(func() { r.repeat(ctx, "health check", r.checkHealth) })
	observers.Go(func() { r.repeat(ctx, "read", ordinary.read) })
	observers.Go(func() { r.repeat(ctx, "write", ordinary.write) })
	observers.Go(func() { r.repeat(ctx, "mount", ordinary.mount) })
	err = schedule(r)
	stop()
	observers.Wait()
	return errors.Join(err, sampleErr)
}

// attack has the hostile tenants divide the attacks among them, and then draw from them until duration
// has passed.
func (r *run) attack(attacks []attack, duration time.Duration) error {
	end := time.Now().Add(duration)
	first := r.order.Perm(len(attacks))
	var tenants errgroup.Group
	for index, h := range r.attackers {
		tenants.Go(func() error {
			for i := index; i < len(first) || time.Now().Before(end); i += hostileTenants {
				next := attacks[h.rng.IntN(len(attacks))]
				if i < len(first) {
					next = attacks[first[i]]
				}
				if err := r.attackOnce(index, next); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return tenants.Wait()
}

// attackOnce runs one attack of a hostile tenant. It fails if the cleanup does.
func (r *run) attackOnce(index int, next attack) error {
	r.mu.Lock()
	r.current[index] = next.name
	r.mu.Unlock()
	h := r.attackers[index]
	ctx, cancel := context.WithTimeout(context.Background(), attackTime)
	refusal := next.run(h, ctx)
	cancel()
	r.recordAttack(next.name, refusal)
	if err := h.cleanUp(); err != nil {
		return fmt.Errorf("after the attack %s: %w", next.name, err)
	}
	r.cluster.Origin.Reset() // its request log would grow for the whole run
	r.tenantOrigin.Reset()
	return nil
}

func (r *run) recordAttack(name string, refusal error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.Attacks[name]++
	if refusal != nil {
		text := refusal.Error()
		r.result.Refusals[name]++
		r.result.LastRefusal[name] = text[max(0, len(text)-200):]
	}
}

// repeat calls op until ctx ends, and records its errors.
func (r *run) repeat(ctx context.Context, name string, op func() error) {
	for ctx.Err() == nil {
		r.working.RLock()
		err := op()
		r.working.RUnlock()
		r.mu.Lock()
		r.result.BystanderOps++
		r.mu.Unlock()
		if err != nil {
			_ = r.recordHarm(fmt.Errorf("%s: %w", name, err))
		}
		pause(ctx, 250*time.Millisecond)
	}
}

// recordHarm counts err as an error of the ordinary tenant, and returns it.
func (r *run) recordHarm(err error) error {
	logged := r.recentCauses()
	r.mu.Lock()
	defer r.mu.Unlock()
	text := fmt.Sprintf("%s during %v: %v\n%s", time.Now().Format(time.TimeOnly), r.current, err, logged)
	r.result.BystanderErrors = append(r.result.BystanderErrors, text)
	return err
}

// recentCauses returns the latest log lines about the ordinary tenant or a disk. An error number does not show its
// cause, and the attacks fill the logs long before the run ends.
func (r *run) recentCauses() string {
	const searchedLines = 1000 // of each process
	var causes strings.Builder
	for line := range strings.Lines(r.cluster.Logs(searchedLines)) {
		if strings.Contains(line, "ordinary/") || strings.Contains(line, "cacheDir=") {
			causes.WriteString(line)
		}
	}
	return causes.String()
}

func (r *run) checkHealth() error {
	var errs []error
	for _, n := range r.cluster.Nodes {
		errs = append(errs, n.CheckHealth())
	}
	return errors.Join(errs...)
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
