package warm

import (
	"context"
	"errors"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
)

// A Target is a directory that the cluster keeps cached for a tenant. Unlike a job, it is not
// replicated: its client stores it and calls [Service.Sync] periodically.
type Target struct {
	Name   string // unique in the cluster
	Tenant string

	// Revision identifies the source, credentials and placement. A new value discards the status and
	// restarts the work. Other changes apply from the next pass.
	Revision string
	// Access is the argument of Config.OpenSource. It contains credentials.
	Access []byte

	Replicas  int      // as in Spec
	EveryNode bool     // as in Spec
	Nodes     []string // restricts EveryNode; names that are not members are ignored
	Pin       bool

	RefreshInterval time.Duration // between listings; must be positive
	LimitBytes      int64         // for all copies of all the tenant's targets
}

// A Source is an authenticated directory.
type Source struct {
	Bucket   objstore.Bucket
	Prefix   string
	Identity chunk.Identity
	Metadata objstore.Metadata // makes its requests as Identity
	Close    func()
}

// A SourceOpener authenticates Target.Access. The caller closes the result.
type SourceOpener func(ctx context.Context, access []byte) (*Source, error)

// Authenticate implements [pull.Config.Authenticate] for the requests of targets.
func (open SourceOpener) Authenticate(ctx context.Context, access []byte) (chunk.Identity, func(), error) {
	src, err := open(ctx, access)
	if err != nil {
		return chunk.NoIdentity, nil, err
	}
	return src.Identity, src.Close, nil
}

// A Phase summarizes the status of a target.
type Phase string

// Phases of a target. Those from PhaseAccessDenied on are failures, which are retried.
const (
	PhasePending  Phase = "Pending" // the coordinator has no result yet
	PhaseWarming  Phase = "Warming"
	PhaseCached   Phase = "Cached"
	PhaseDataLost Phase = "DataLost" // a verification failed after PhaseCached
	// PhaseRestarting means that all copies are cached, except that those of restarting members cannot be checked.
	PhaseRestarting Phase = "NodesRestarting"

	PhaseAccessDenied      Phase = "AccessDenied"
	PhaseNotFound          Phase = "SourceNotFound"
	PhaseOriginUnavailable Phase = "OriginUnavailable"
	PhaseLimitExceeded     Phase = "LimitExceeded"
	PhaseNoSpace           Phase = "InsufficientSpace"
	PhaseNoNodes           Phase = "InsufficientNodes"
	PhaseFailed            Phase = "Failed"
)

// TargetStatus is the latest result for a target.
type TargetStatus struct {
	Phase     Phase
	Error     string // set for failures
	ListError string // why the latest listing failed, if it did

	Objects, Bytes           int64            // of one copy
	WantedBytes, CachedBytes int64            // of all copies
	Nodes                    int              // members that hold some data
	ZoneBytes                map[string]int64 // CachedBytes by zone
	FullCopies               []string         // with EveryNode, the names of the nodes that hold everything

	// NextSync is the time until a retry or listing is due. It is zero while a pass is running.
	NextSync time.Duration
}

// Sync returns the status of a target. Unless a pass is running or not yet due, Sync first starts
// one and waits briefly for it. A pass continues after Sync returns. See docs/design/controller.md.
// It fails if the target's coordinator cannot be reached or refuses the target. A failed pass is
// reported in the status.
func (s *Service) Sync(ctx context.Context, t Target) (TargetStatus, error) {
	resp, err := s.targets.client(t.Name).Sync(ctx, EncodeTarget(t), rpc.Timeout(targetTimeout))
	return DecodeTargetStatus(resp), err
}

// Load syncs a target until it is cached, and then releases it. It calls access before each Sync, so that
// credentials can change, and report with each status. It returns the first error of those calls, of a
// pass or of ctx.
func (s *Service) Load(
	ctx context.Context, t Target, access func() ([]byte, error), report func(TargetStatus) error,
) (err error) {
	defer func() {
		if err := s.Release(context.WithoutCancel(ctx), t.Name); err != nil {
			s.cfg.Logger.Warn("cannot release a warm-up; its reservation will expire", "name", t.Name, "error", err)
		}
	}()
	for {
		t.Access, err = access()
		if err != nil {
			return err
		}
		status, err := s.Sync(ctx, t)
		if err != nil {
			return err
		}
		if status.Error != "" {
			return errors.New(status.Error)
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

// A phaseError is an error that determines the phase of its target.
type phaseError struct {
	phase Phase
	error
}

func phaseFor(err error) Phase {
	if e, ok := errors.AsType[phaseError](err); ok {
		return e.phase
	}
	return phaseOf(pull.ReasonFor(err))
}

func phaseOf(r pull.Reason) Phase {
	switch r {
	case pull.Forbidden:
		return PhaseAccessDenied
	case pull.NotFound:
		return PhaseNotFound
	case pull.Unavailable:
		return PhaseOriginUnavailable
	case pull.NoSpace:
		return PhaseNoSpace
	case pull.NodeLost:
		return PhaseNoNodes
	}
	return PhaseFailed
}
