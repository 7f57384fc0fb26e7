package warm

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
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

var errStopped = errors.New("the node is starting or stopping, or no longer coordinates the target")

// A table holds the targets that this member coordinates. It implements the Targets service.
type table struct {
	warmpb.UnimplementedTargetsServer
	cfg    *Config
	stats  *Stats
	passes sync.WaitGroup

	mu      sync.Mutex
	ctx     context.Context // of run; nil until it starts
	entries map[string]*entry
}

// An entry is one revision of a target. table.mu guards its fields, except for history. The
// messages are replaced, never modified.
type entry struct {
	target     *Target
	status     *Status
	requested  time.Time          // of the latest Sync
	notBefore  time.Time          // earliest start of the next pass
	due        time.Time          // of the next retry or listing
	unreported bool               // status is the result of the latest pass, and no Sync has returned it
	listBytes  int64              // memory of the listing
	group      *budget.Group      // of the tenant
	memory     *budget.Account    // for target and the listing
	cancel     context.CancelFunc // set while a pass is running
	done       chan struct{}      // closed when the latest pass has ended

	history history // owned by the running pass
}

func newTable(cfg *Config, stats *Stats) *table {
	t := &table{cfg: cfg, stats: stats, entries: make(map[string]*entry)}
	warmpb.RegisterTargetsServer(cfg.Endpoint, t)
	return t
}

func (t *table) Sync(ctx context.Context, target *Target) (*Status, error) {
	if !validForTenant(target) {
		return nil, errors.New("malformed target")
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx == nil || t.ctx.Err() != nil {
		return nil, errStopped
	}
	e := t.update(target)
	if e == nil {
		return &Status{Phase: PhaseLimitExceeded, NextSync: durationpb.New(maxRetryDelay),
			Error: target.Tenant + " has too many datasets, or their node has no memory for more"}, nil
	}
	if e.cancel == nil && !e.unreported && !time.Now().Before(e.notBefore) {
		t.start(e, t.runForTenant)
		done := e.done
		t.mu.Unlock()
		select {
		case <-done:
		case <-time.After(syncWait):
		case <-ctx.Done():
		}
		t.mu.Lock()
	}
	status := proto.CloneOf(e.status)
	e.unreported = false
	if e.cancel == nil {
		status.NextSync = durationpb.New(max(0, time.Until(e.due)))
	}
	return status, nil
}

func (t *table) Load(target *Target, out warmpb.Targets_LoadServer) error {
	if err := validateForAdmin(target); err != nil {
		return err
	}
	e, err := t.join(target)
	if err != nil {
		return err
	}
	if e == nil {
		return out.Send(&Status{Name: target.Name, Phase: PhaseLimitExceeded,
			Error: "the coordinator has too many warm-ups, or no memory for the list; wait for one to end"})
	}
	for ended := false; ; {
		t.mu.Lock()
		status, isResult := e.status, e.unreported
		t.mu.Unlock()
		if err := out.Send(status); err != nil || isResult {
			return err
		}
		if ended {
			return errStopped
		}
		select {
		case <-e.done:
			ended = true
		case <-time.After(progressInterval):
		case <-out.Context().Done():
			return out.Context().Err()
		}
	}
}

// join returns the entry of an administrator's target, and starts its pass unless one is running. It returns nil if the
// target exceeds the limits. The entry is removed when the pass ends, so no caller sees an earlier result.
func (t *table) join(target *Target) (*entry, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ctx == nil || t.ctx.Err() != nil {
		return nil, errStopped
	}
	e := t.update(target)
	if e != nil && e.cancel == nil {
		e.status = &Status{
			Phase:       PhasePending,
			Name:        target.Name,
			Description: describeSources(target),
			Coordinator: memberNames(t.cfg.Members()).of(t.cfg.Policy.Self),
			Started:     timestamppb.Now(),
		}
		t.start(e, t.runForAdmin)
	}
	return e, nil
}

func (t *table) Get(_ context.Context, req *warmpb.GetRequest) (*Target, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[req.GetName()]; e != nil && e.target.Tenant == "" {
		return e.target, nil
	}
	return &Target{}, nil
}

func (t *table) List(context.Context, *warmpb.ListRequest) (*warmpb.ListResponse, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	resp := &warmpb.ListResponse{}
	for _, e := range t.entries {
		if e.target.Tenant == "" {
			status := proto.CloneOf(e.status)
			status.Shares = nil
			resp.Running = append(resp.Running, status)
		}
	}
	return resp, nil
}

func (t *table) Release(_ context.Context, req *warmpb.ReleaseRequest) (*warmpb.ReleaseResponse, error) {
	t.mu.Lock()
	e := t.remove(req.GetName())
	if e != nil { // without a result, the callers of Load would start another pass
		e.status = &Status{Name: req.GetName(), Phase: PhaseCanceled, Error: "canceled"}
		e.unreported = true
	}
	t.mu.Unlock()
	if e != nil {
		<-e.done
	}
	t.cfg.Policy.Registry.Unreserve(req.GetName())
	return &warmpb.ReleaseResponse{}, nil
}

func (t *table) Reserve(ctx context.Context, req *warmpb.ReserveRequest) (*warmpb.ReserveResponse, error) {
	reservation := dataset.DecodeRule(req.GetReservation())
	resp := &warmpb.ReserveResponse{}
	if err := t.cfg.Policy.Registry.Reserve(ctx, reservation, req.GetTtl().AsDuration()); err != nil {
		resp.Refusal = protoconv.Text(err.Error())
	}
	return resp, nil
}

// client returns a client for the coordinator of a target or tenant.
func (t *table) client(name string) warmpb.TargetsClient {
	return warmpb.NewTargetsClient(t.cfg.Endpoint.Conn(t.coordinator(name)))
}

// coordinator returns the member that is responsible for a target or tenant.
func (t *table) coordinator(name string) string {
	if m := t.cfg.Policy.Layout.Ring.Current().Acting(ring.KeyOfName("target", name)); m != nil {
		return m.ID
	}
	return t.cfg.Policy.Self
}

// run removes idle targets and those that have moved to another member, until ctx is done.
func (t *table) run(ctx context.Context) {
	defer t.passes.Wait()
	for stopped := false; !stopped; _ = backoff.Sleep(ctx, time.Second) {
		t.mu.Lock()
		t.ctx = ctx
		stopped = ctx.Err() != nil // no pass starts after this is true
		for name, e := range t.entries {
			if t.coordinator(name) != t.cfg.Policy.Self ||
				(e.cancel == nil && time.Since(e.requested) > targetRetention) {
				t.remove(name)
			}
		}
		t.mu.Unlock()
	}
}

// remove cancels, removes and returns an entry, if it exists. The caller holds t.mu.
func (t *table) remove(name string) *entry {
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

// update stores target and returns its entry, or nil if it does not fit. The caller holds t.mu.
func (t *table) update(target *Target) *entry {
	e := t.entries[target.Name]
	if e == nil || e.target.Revision != target.Revision || e.target.Tenant != target.Tenant {
		e = t.add(target)
	}
	if e == nil || !e.memory.Set(targetBytes(target)+e.listBytes) {
		return nil
	}
	if e.target.LimitBytes != target.LimitBytes || !slices.Equal(e.target.Nodes, target.Nodes) {
		e.notBefore, e.unreported = time.Time{}, false
	}
	e.target = target
	e.requested = time.Now()
	return e
}

// start runs a pass in the background. The caller holds t.mu.
func (t *table) start(e *entry, run func(context.Context, *entry, pass)) {
	ctx, cancel := context.WithCancel(t.ctx)
	done := make(chan struct{})
	e.cancel = cancel
	e.done = done
	p := pass{inventory: newInventory(t.cfg, e.target), status: proto.CloneOf(e.status)}
	p.publish = func(status *Status) {
		status = proto.CloneOf(status)
		t.mu.Lock()
		defer t.mu.Unlock()
		if ctx.Err() == nil {
			e.status = status
		}
	}
	t.passes.Go(func() {
		defer close(done)
		defer cancel()
		run(ctx, e, p)
	})
}

func (t *table) runForAdmin(ctx context.Context, e *entry, base pass) {
	t.stats.Running.Add(1)
	defer t.stats.Running.Add(-1)
	p := adminPass{pass: base}
	t.cfg.Logger.Info("warm-up started", "name", p.target.Name, "sources", p.target.Sources)
	if err := p.run(ctx); err != nil {
		p.status.Phase = phaseFor(err)
		p.status.Error = protoconv.Text(err.Error())
	}
	t.cfg.Logger.Info("warm-up stopped", "name", p.target.Name, "phase", p.status.Phase, "error", p.status.Error)
	t.mu.Lock()
	defer t.mu.Unlock()
	if ctx.Err() == nil {
		e.status = p.status
		e.unreported = true
		t.remove(p.target.Name)
	}
}

func (t *table) runForTenant(ctx context.Context, e *entry, base pass) {
	p := tenantPass{pass: base, history: &e.history, table: t, entry: e}
	p.access = func() []byte { // a pass can outlast a token
		t.mu.Lock()
		defer t.mu.Unlock()
		return e.target.Access
	}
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
	e.listBytes = min(e.listBytes, p.listing.memoryBytes())
	e.memory.Set(targetBytes(e.target) + e.listBytes)
}

// add replaces any entry of the target's name with a new one. It returns nil if the tenant has too
// many targets or no memory. The caller holds t.mu.
func (t *table) add(target *Target) *entry {
	t.remove(target.Name)
	count := 0
	for _, e := range t.entries {
		if e.target.Tenant == target.Tenant {
			count++
		}
	}
	group := t.cfg.Budget.Open(target.Tenant)
	e := &entry{target: target, status: &Status{Phase: PhasePending}, group: group}
	e.memory = group.Account(budget.Memory)
	if count >= maxTenantTargets || !e.memory.Set(targetBytes(target)) {
		group.Close()
		return nil
	}
	t.entries[target.Name] = e
	return e
}

// chargeListing accounts for a listing of n bytes and reports whether it fits.
func (t *table) chargeListing(e *entry, n int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if n > e.listBytes && !e.memory.Set(targetBytes(e.target)+n) {
		return false
	}
	e.listBytes = max(e.listBytes, n)
	return true
}

// targetBytes estimates the size of the fields that can be large.
func targetBytes(t *Target) int64 {
	const nodeBytes = 64 // a string header and a typical node name
	return int64(len(t.Access) + len(t.List) + len(t.Nodes)*nodeBytes)
}
