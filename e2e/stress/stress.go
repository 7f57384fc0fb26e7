// Package stress runs hostile and ordinary tenants against real nodes with small limits, and
// measures whether the limits hold.
//
// Hostile tenants draw attacks with random parameters from a seeded generator, and may get any
// error. An ordinary tenant reads, lists, writes and mounts meanwhile, and must get none. The seed
// determines each attack, but not how the attacks interleave. The package needs root and loop devices.
package stress

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/csi"
	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/objstore/s3/s3server"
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
	Samples         []Sample       // in time order
	BystanderErrors []string       // of the ordinary tenant, and of health checks
	BystanderOps    int            // completed operations, including the failed ones
	Attacks         map[string]int // how often each attack ran
	Refusals        map[string]int // how often each attack got an error
	LastRefusal     map[string]string
	Excesses        []string // each new peak above a limit, with the attacks in progress
	Logs            string   // the last lines of each process
}

// A run is the state that all tenants share.
type run struct {
	cluster *cluster.Cluster
	driver  *csi.Driver // of the first node
	store   *s3server.Store
	disks   []disk

	mu      sync.Mutex
	result  Result
	current [hostileTenants]string // the latest attack of each tenant
}

// Run attacks a new cluster for the given duration, and at least until every attack has run once.
// The error reports a failure of the setup, the measurement or the cleanup, or a node that exited.
func Run(seed uint64, duration time.Duration) (result Result, err error) {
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
		err = r.runTenants(seed, duration)
	}
	if r.driver != nil {
		err = errors.Join(err, r.driver.Close())
	}
	if r.cluster != nil {
		r.result.Logs = r.cluster.Logs(20)
		err = errors.Join(err, r.cluster.Close())
	}
	return r.result, err
}

func (r *run) start(dir string) (err error) {
	r.store, err = s3server.NewStore(dir, bucket)
	if err != nil {
		return err
	}
	r.cluster, err = cluster.Start(cluster.Options{
		Origin:    origin.Options{Store: r.store},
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
		if _, err := r.cluster.AddNode(); err != nil {
			return err
		}
	}
	if err := r.cluster.WaitMembers(nodes); err != nil {
		return err
	}
	r.driver, err = csi.Start(r.cluster, r.cluster.Nodes[0], "--allow-node-writes", "*=*", "--log-level", "warn")
	return err
}

func (r *run) runTenants(seed uint64, duration time.Duration) error {
	ordinary, err := newBystander(r, seed)
	if err != nil {
		return errors.Join(err, ordinary.unpublishAll())
	}
	end := time.Now().Add(duration)
	errs := make([]error, hostileTenants+1)
	var attackers sync.WaitGroup
	for i := range hostileTenants {
		attackers.Go(func() { errs[i] = r.attack(i, seed, end) })
	}
	ctx, stop := context.WithCancel(context.Background())
	var observers sync.WaitGroup
	observers.Go(func() { errs[hostileTenants] = r.sample(ctx) })
	observers.Go(func() { r.repeat(ctx, "health check", r.checkHealth) })
	observers.Go(func() { r.repeat(ctx, "read", ordinary.read) })
	observers.Go(func() { r.repeat(ctx, "write", ordinary.write) })
	observers.Go(func() { r.repeat(ctx, "mount", ordinary.mount) })
	attackers.Wait()
	stop()
	observers.Wait()
	return errors.Join(errors.Join(errs...), ordinary.unpublishAll())
}

// attack runs the attacks of one hostile tenant. The tenants first divide all attacks among them.
func (r *run) attack(index int, seed uint64, end time.Time) (err error) {
	h := &attacker{
		tenant: &tenant{run: r, namespace: fmt.Sprint("hostile", index)},
		rng:    rand.New(rand.NewPCG(seed, uint64(index+1))),
	}
	defer func() { err = errors.Join(err, h.unpublishAll()) }()
	if err := h.publishHome(); err != nil {
		return err
	}
	first := rand.New(rand.NewPCG(seed, 0)).Perm(len(attacks))
	for i := index; i < len(first) || time.Now().Before(end); i += hostileTenants {
		next := attacks[h.rng.IntN(len(attacks))]
		if i < len(first) {
			next = attacks[first[i]]
		}
		r.mu.Lock()
		r.current[index] = next.name
		r.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), attackTime)
		refusal := next.run(h, ctx)
		cancel()
		r.recordAttack(next.name, refusal)
		if err := h.cleanUp(); err != nil {
			return fmt.Errorf("after the attack %s: %w", next.name, err)
		}
		r.cluster.Origin.Reset() // its request log would grow for the whole run
	}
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
		err := op()
		r.mu.Lock()
		r.result.BystanderOps++
		if err != nil {
			r.result.BystanderErrors = append(r.result.BystanderErrors, fmt.Sprintf("%s: %v", name, err))
		}
		r.mu.Unlock()
		pause(ctx, 250*time.Millisecond)
	}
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
