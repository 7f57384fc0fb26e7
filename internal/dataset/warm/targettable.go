package warm

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// syncWait lets a short pass return its result in the call that started it.
	syncWait = 500 * time.Millisecond
	// targetTimeout bounds a call between members, including a flush of replicated state.
	targetTimeout = 10 * time.Second
	// targetRetention is how long a coordinator keeps the listing and credentials of an idle target.
	targetRetention = time.Hour
	// maxTenantTargets bounds the passes and origin clients of one tenant on a coordinator. Targets that
	// fail have no reservation, so the equal limit on reservations does not cover them.
	maxTenantTargets = 512
)

// A targetTable holds the targets that this member coordinates.
type targetTable struct {
	cfg    *Config
	passes sync.WaitGroup

	mu      sync.Mutex
	ctx     context.Context // of run; nil until it starts
	entries map[string]*targetEntry
}

// A targetEntry is one revision of a target. targetTable.mu guards its fields, except for progress.
type targetEntry struct {
	target     Target
	status     TargetStatus
	requested  time.Time          // of the latest Sync
	notBefore  time.Time          // earliest start of the next pass
	due        time.Time          // of the next retry or listing
	unreported bool               // no Sync has returned the result of the latest pass
	listBytes  int64              // memory of the listing
	group      *budget.Group      // of the tenant
	memory     *budget.Account    // for target and the listing
	cancel     context.CancelFunc // set while a pass is running
	done       chan struct{}      // closed when the latest pass has ended

	progress targetProgress // owned by the running pass
}

func newTargetTable(cfg *Config) *targetTable {
	own := *cfg
	own.Members = func() []member.Member { return withoutReplaced(cfg.Members()) }
	t := &targetTable{cfg: &own, entries: make(map[string]*targetEntry)}
	warmpb.RegisterTargetsServer(cfg.Endpoint, targetServer{table: t})
	return t
}

// targetServer implements the Targets service.
type targetServer struct {
	warmpb.UnimplementedTargetsServer
	table *targetTable
}

func (s targetServer) Sync(ctx context.Context, req *warmpb.Target) (*warmpb.TargetStatus, error) {
	status, err := s.table.sync(ctx, DecodeTarget(req))
	return EncodeTargetStatus(status), err
}

func (s targetServer) Release(_ context.Context, req *warmpb.ReleaseRequest) (*warmpb.ReleaseResponse, error) {
	s.table.mu.Lock()
	e := s.table.remove(req.GetName())
	s.table.mu.Unlock()
	if e != nil {
		<-e.done
	}
	s.table.cfg.Policy.Registry.Unreserve(req.GetName())
	return &warmpb.ReleaseResponse{}, nil
}

func (s targetServer) Reserve(ctx context.Context, req *warmpb.ReserveRequest) (*warmpb.ReserveResponse, error) {
	reservation := dataset.DecodeRule(req.GetReservation())
	resp := &warmpb.ReserveResponse{}
	if err := s.table.cfg.Policy.Registry.Reserve(ctx, reservation, req.GetTtl().AsDuration()); err != nil {
		resp.Refusal = protoconv.Text(err.Error())
	}
	return resp, nil
}

// client returns a client for the coordinator of a target or tenant.
func (t *targetTable) client(name string) warmpb.TargetsClient {
	return warmpb.NewTargetsClient(t.cfg.Endpoint.Conn(t.coordinator(name)))
}

// withoutReplaced omits each unavailable member whose name a live member has. Targets require unique
// node names, so that node has lost its cache directory and rejoined with a new ID.
func withoutReplaced(members []member.Member) []member.Member {
	alive := make(map[string]bool, len(members))
	for _, m := range members {
		alive[m.Name] = alive[m.Name] || m.State == member.Alive
	}
	return slices.DeleteFunc(slices.Clone(members),
		func(m member.Member) bool { return m.State != member.Alive && alive[m.Name] })
}

// coordinator returns the member that is responsible for a target or tenant.
func (t *targetTable) coordinator(name string) string {
	if m := t.cfg.Policy.Layout.Ring.Current().Acting(ring.KeyOfName("target", name)); m != nil {
		return m.ID
	}
	return t.cfg.Policy.Self
}

// run removes idle targets and those that have moved to another member, until ctx is done.
func (t *targetTable) run(ctx context.Context) {
	defer t.passes.Wait()
	for stopped := false; !stopped; _ = backoff.Sleep(ctx, time.Second) {
		t.mu.Lock()
		t.ctx = ctx
		stopped = ctx.Err() != nil // no pass starts after this is true
		for name, e := range t.entries {
			if t.coordinator(name) != t.cfg.Policy.Self ||
				e.cancel == nil && time.Since(e.requested) > targetRetention {
				t.remove(name)
			}
		}
		t.mu.Unlock()
	}
}

// remove cancels, removes and returns an entry, if it exists. The caller holds t.mu.
func (t *targetTable) remove(name string) *targetEntry {
	e := t.entries[name]
	if e == nil {
		return nil
	}
	if e.cancel != nil {
		e.cancel()
	}
	e.group.Close()
	delete(t.entries, name)
	return e
}

func (t *targetTable) sync(ctx context.Context, target Target) (TargetStatus, error) {
	// Without Access, the workers would use the node's identity.
	if target.Name == "" || target.Tenant == "" || len(target.Access) == 0 || target.RefreshInterval <= 0 ||
		target.Replicas > dataset.MaxReplicas || len(target.Nodes) > 0 && !target.EveryNode {
		return TargetStatus{}, errors.New("malformed target")
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx == nil || t.ctx.Err() != nil {
		return TargetStatus{}, errors.New("the node is starting or stopping")
	}
	e := t.update(target)
	if e == nil {
		return TargetStatus{Phase: PhaseLimitExceeded, NextSync: maxRetryDelay,
			Error: target.Tenant + " has too many datasets, or their node has no memory for more"}, nil
	}
	if e.cancel == nil && !e.unreported && !time.Now().Before(e.notBefore) {
		done := t.start(e)
		t.mu.Unlock()
		select {
		case <-done:
		case <-time.After(syncWait):
		case <-ctx.Done():
		}
		t.mu.Lock()
	}
	status := e.status
	e.unreported = false
	if e.cancel == nil {
		status.NextSync = max(0, time.Until(e.due))
	}
	return status, nil
}

// update stores target and returns its entry, or nil if it does not fit. The caller holds t.mu.
func (t *targetTable) update(target Target) *targetEntry {
	e := t.entries[target.Name]
	if e == nil || e.target.Revision != target.Revision {
		e = t.add(target)
	}
	if e == nil || !e.memory.Set(target.memoryBytes()+e.listBytes) {
		return nil
	}
	if e.target.LimitBytes != target.LimitBytes || !slices.Equal(e.target.Nodes, target.Nodes) {
		e.notBefore, e.unreported = time.Time{}, false
	}
	e.target = target
	e.requested = time.Now()
	return e
}

// start runs a pass and returns a channel that is closed when it ends. The caller holds t.mu.
func (t *targetTable) start(e *targetEntry) <-chan struct{} {
	ctx, cancel := context.WithCancel(t.ctx)
	e.cancel = cancel
	e.done = make(chan struct{})
	p := &pass{table: t, entry: e, target: e.target, status: e.status, targetProgress: &e.progress}
	t.passes.Go(func() {
		defer cancel()
		notBefore, due := p.run(ctx)
		t.mu.Lock()
		defer t.mu.Unlock()
		if ctx.Err() == nil {
			e.status = p.status
			e.notBefore = notBefore
			e.due = due
			e.unreported = true
		}
		e.cancel = nil
		e.listBytes = min(e.listBytes, p.objects.memoryBytes())
		e.memory.Set(e.target.memoryBytes() + e.listBytes)
		close(e.done)
	})
	return e.done
}

// add replaces any entry of the target's name with a new one. It returns nil if the tenant has too
// many targets or no memory. The caller holds t.mu.
func (t *targetTable) add(target Target) *targetEntry {
	t.remove(target.Name)
	count := 0
	for _, e := range t.entries {
		if e.target.Tenant == target.Tenant {
			count++
		}
	}
	group := t.cfg.Budget.Open(target.Tenant)
	e := &targetEntry{status: TargetStatus{Phase: PhasePending}, group: group, memory: group.Account(budget.Memory)}
	if count >= maxTenantTargets || !e.memory.Set(target.memoryBytes()) {
		group.Close()
		return nil
	}
	t.entries[target.Name] = e
	return e
}

// chargeListing accounts for a listing of n bytes and reports whether it fits.
func (t *targetTable) chargeListing(e *targetEntry, n int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n > e.listBytes && !e.memory.Set(e.target.memoryBytes()+n) {
		return false
	}
	e.listBytes = max(e.listBytes, n)
	return true
}

// memoryBytes estimates the size of the fields that a tenant can make large.
func (t Target) memoryBytes() int64 {
	const nodeBytes = 64 // a string header and a typical node name
	return int64(len(t.Access) + len(t.Nodes)*nodeBytes)
}
