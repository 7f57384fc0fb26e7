package warm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc"
)

// failoverTimeout is how long a warm-up waits for a coordinator that responds. It exceeds the time that the
// membership takes to detect a failure.
const failoverTimeout = time.Minute

var errNotRunning = errors.New("not running; see `shardwell warm --list`, or verify the data with --check")

// Sync keeps a tenant's target cached, and returns its status. The caller must call it periodically. If the target is
// due for another warm-up pass, Sync starts the pass and waits briefly; the pass then continues in the background. Sync
// fails if the target's coordinator is unreachable or refuses the target. A failed pass is reported in the status. See
// docs/design/retention.md.
func (s *Service) Sync(ctx context.Context, t *Target) (*Status, error) {
	return s.targets.client(t.Name).Sync(ctx, t, rpc.Timeout(targetTimeout))
}

// SyncUntilCached calls [Service.Sync] until the target is cached, and passes each status to report. Before each call,
// it sets t.Access to the result of access, so that credentials can change. It stops early if ctx is done, a callback
// fails, Sync fails for a minute, or the status shows a failure. It always releases the target before it returns.
func (s *Service) SyncUntilCached(
	ctx context.Context, t *Target, access func() ([]byte, error), report func(*Status) error,
) (err error) {
	s.stats.Running.Add(1)
	defer s.stats.Running.Add(-1)
	defer func() {
		if err := s.Release(context.WithoutCancel(ctx), t.Name); err != nil {
			s.cfg.Logger.Warn("cannot release a warm-up; its reservation will expire", "name", t.Name, "error", err)
		}
	}()
	responded := time.Now()
	for {
		t.Access, err = access()
		if err != nil {
			return err
		}
		status, err := s.Sync(ctx, t)
		if err != nil {
			if time.Since(responded) > failoverTimeout || backoff.Sleep(ctx, progressInterval) != nil {
				return err
			}
			continue // the coordinator may be restarting
		}
		responded = time.Now()
		if status.Error != "" {
			return errors.New(status.Error)
		}
		if refused := status.RefusedZones; len(refused) > 0 {
			return fmt.Errorf("zone %q: %s", refused[0].Zone, refused[0].Error)
		}
		if err := report(status); err != nil || status.Phase == PhaseCached {
			return err
		}
		if err := backoff.Sleep(ctx, progressInterval); err != nil {
			return err
		}
	}
}

// Release stops the work on a target and removes its reservation. An unknown name is not an error.
// Release fails if the target's coordinator cannot be reached.
func (s *Service) Release(ctx context.Context, name string) error {
	_, err := s.targets.client(name).Release(ctx, &warmpb.ReleaseRequest{Name: name}, rpc.Timeout(targetTimeout))
	return err
}

// Targets returns the names of the cluster's targets that have a reservation.
func (s *Service) Targets() (names []string) {
	for _, r := range s.cfg.Policy.Registry.Reservations() {
		names = append(names, r.Name)
	}
	return names
}

// load implements the action [Load]. It modifies t.
func (s *Service) load(ctx context.Context, t *Target, report func(*Status) error) error {
	if t.Snapshot != "" { // every coordinator must use the same snapshot
		snap, err := s.cfg.OpenSnapshot(ctx, t.Snapshot)
		if err != nil {
			return err
		}
		t.Snapshot = snap.Ref
		snap.Close()
	}
	t.Name = nameOf(t)
	return s.watch(ctx, t, report)
}

// watch drives a target in the background, and reports its status until it has a result or the caller leaves.
func (s *Service) watch(ctx context.Context, t *Target, report func(*Status) error) error {
	ctx, leave := context.WithCancel(ctx)
	defer leave()
	statuses := make(chan *Status)
	result := make(chan error, 1)
	task := func(background context.Context) {
		result <- s.drive(background, t, func(status *Status) {
			select {
			case statuses <- status:
			case <-ctx.Done():
			case <-background.Done():
			}
		})
	}
	select {
	case s.tasks <- task:
	case <-ctx.Done():
	}
	for {
		select {
		case status := <-statuses:
			if err := report(status); err != nil {
				return err
			}
		case err := <-result:
			return cmp.Or(ctx.Err(), err)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// drive sends a target to its coordinator, and resends it after each failure, until a coordinator reports a result.
func (s *Service) drive(ctx context.Context, t *Target, report func(*Status)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	responded := time.Now()
	for {
		stream, err := s.targets.client(t.Name).Load(ctx, t, rpc.Timeout(targetTimeout))
		if err == nil {
			err = rpc.ForEach(stream, func(status *Status) error {
				report(status)
				responded = time.Now()
				return nil
			})
		}
		if err == nil {
			return ctx.Err()
		}
		if time.Since(responded) > failoverTimeout || backoff.Sleep(ctx, progressInterval) != nil {
			return fmt.Errorf("warm-up %s has no coordinator: %w", t.Name, err)
		}
	}
}

// find returns the running target of the administrator that has the given name.
func (s *Service) find(ctx context.Context, name string) (*Target, error) {
	t, err := s.targets.client(name).Get(ctx, &warmpb.GetRequest{Name: name}, rpc.Timeout(targetTimeout))
	if err == nil && t.Name == "" {
		err = errNotRunning
	}
	if err != nil {
		return nil, fmt.Errorf("warm-up %q: %w", name, err)
	}
	return t, nil
}

// Running returns the status of each warm-up that the administrator has running in the cluster, newest first. It omits
// warm-ups whose coordinator does not respond. Status.Shares is left empty.
func (s *Service) Running(ctx context.Context) (running []*Status) {
	var ids []string
	for _, m := range s.cfg.Members() {
		if m.State == member.Alive {
			ids = append(ids, m.ID)
		}
	}
	responses, _ := rpc.GatherAll[warmpb.ListResponse](ctx, s.cfg.Endpoint, ids, warmpb.Targets_List_FullMethodName,
		&warmpb.ListRequest{})
	for _, resp := range responses {
		running = append(running, resp.Running...)
	}
	slices.SortFunc(running, func(a, b *Status) int { return b.Started.AsTime().Compare(a.Started.AsTime()) })
	return running
}
