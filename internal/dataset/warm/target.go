package warm

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/pattern"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// Limits of an administrator's target.
const (
	MaxSources   = 1024
	MaxListBytes = 14 << 20 // compressed; the target must fit in one message between members

	maxObjects = pattern.MaxNames          // the coordinator keeps them in memory
	maxPin     = 10 * 365 * 24 * time.Hour // keeps expiry times far from overflow
)

// The messages of warm.proto, which documents their fields.
type (
	// A Target says which objects the cluster should cache, where and for whom.
	Target = warmpb.Target
	// A Status is the progress or the result of the work on a target.
	Status = warmpb.Status
	// Missing describes an object or chunk that is not cached where it should be.
	Missing = warmpb.Missing
)

// nameOf returns the name for an administrator's target. Requests for the same work get the same name.
func nameOf(t *Target) string {
	canonical := func(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }
	sum := sha256.Sum256(fmt.Appendf(nil, "%+q %x %+q %d %t %+q %d %t %d %d %s",
		canonical(t.Sources), sha256.Sum256(t.List), t.Snapshot, max(1, t.Replicas), t.EveryNode, canonical(t.Nodes),
		t.PinFor.AsDuration(), t.Force, t.Parallel, t.OriginRate, strings.Join(canonical(t.Zones), "\x00")))
	return hex.EncodeToString(sum[:8])
}

// describeSources returns Status.Description.
func describeSources(t *Target) string {
	switch {
	case len(t.Sources) == 0:
		return "a list"
	case len(t.Sources) > 1 || len(t.List) > 0:
		return t.Sources[0] + " and others"
	}
	return t.Sources[0]
}

// validForTenant reports whether t is a well-formed target of a tenant. Tenants do not write targets themselves, and
// the administrator may force one.
func validForTenant(t *Target) bool {
	privileged := len(t.Sources) > 0 || len(t.List) > 0 || t.Snapshot != "" || t.PinFor != nil ||
		t.Parallel != 0 || t.OriginRate != 0
	// Without Access, the workers would use the node's identity.
	identified := t.Name != "" && t.Tenant != "" && len(t.Access) > 0
	validPlacement := t.Replicas <= dataset.MaxReplicas && (len(t.Zones) == 0 || len(t.Nodes) == 0)
	return !privileged && identified && t.RefreshInterval.AsDuration() > 0 && validPlacement
}

// validateForAdmin returns a [*config.Error] unless t is a well-formed target of the administrator.
func validateForAdmin(t *Target) error {
	outOfRange := func(flag string, value, limit int64) error {
		return &config.Error{What: fmt.Sprintf("%d is not between 1 and %d", value, limit), Where: flag}
	}
	switch pin := t.GetPinFor().AsDuration(); {
	case len(t.GetSources()) == 0 && len(t.GetList()) == 0:
		return &config.Error{What: "no objects specified", Do: "give a URI or a list (-f)"}
	case t.Tenant != "" || len(t.Access) > 0 || t.Pin:
		return &config.Error{What: "a tenant's target cannot have sources"}
	case len(t.Sources) > MaxSources:
		return &config.Error{
			What: fmt.Sprintf("%d sources exceed the limit of %d", len(t.Sources), MaxSources),
			Do:   "use a list (-f)",
		}
	case pin < 0 || pin > maxPin:
		return &config.Error{What: fmt.Sprintf("%v is not between 0 and ten years", pin), Where: "--pin"}
	case t.Parallel < 0 || t.Parallel > pull.MaxParallel:
		return outOfRange("--parallel", t.Parallel, pull.MaxParallel)
	case t.Replicas < 0 || t.Replicas > dataset.MaxReplicas:
		return outOfRange("--replicas", t.Replicas, dataset.MaxReplicas)
	case t.Replicas > 1 && (t.EveryNode || len(t.Nodes) > 0):
		return &config.Error{What: "cannot be combined with --every-node or --nodes", Where: "--replicas"}
	case len(t.Zones) > 0 && len(t.Nodes) > 0:
		return &config.Error{What: "cannot be combined with --nodes", Where: "--zones"}
	case t.OriginRate < 0:
		return &config.Error{What: "the rate must not be negative", Where: "--max-origin-rate"}
	}
	for _, text := range t.Sources {
		if _, err := pattern.ParseSource(text); err != nil {
			return &config.Error{What: err.Error()}
		}
	}
	return nil
}

// A Source is the directory that a tenant's target refers to, together with the identity that reads it.
type Source struct {
	Bucket   objstore.Bucket
	Prefix   string
	Identity chunk.Identity
	Metadata objstore.Metadata // makes its requests as Identity
	Close    func()
}

// A SourceOpener authenticates a Target.Access value and returns the Source that it names. The caller must close the
// Source.
type SourceOpener func(ctx context.Context, access []byte) (*Source, error)

// Authenticate implements [pull.Config.Authenticate]. It returns the identity for a Target.Access value, and a function
// that releases the identity.
func (open SourceOpener) Authenticate(ctx context.Context, access []byte) (chunk.Identity, func(), error) {
	src, err := open(ctx, access)
	if err != nil {
		return chunk.NoIdentity, nil, err
	}
	return src.Identity, src.Close, nil
}

// Values of Status.Phase. PhaseAccessDenied and all later ones are failures, which also set Status.Error.
const (
	PhasePending  = "Pending" // the coordinator has no result yet
	PhaseWarming  = "Warming"
	PhaseCached   = "Cached"
	PhasePartial  = "Partial"  // an administrator's pass has ended without some of the data
	PhaseDataLost = "DataLost" // a verification failed after PhaseCached
	// PhaseRestarting means that some members are restarting, so their copies cannot be checked. All other copies are
	// cached.
	PhaseRestarting = "NodesRestarting"

	PhaseAccessDenied      = "AccessDenied"
	PhaseNotFound          = "SourceNotFound"
	PhaseOriginUnavailable = "OriginUnavailable"
	PhaseLimitExceeded     = "LimitExceeded"
	PhaseNoSpace           = "InsufficientSpace"
	PhaseNoNodes           = "InsufficientNodes"
	PhaseCanceled          = "Canceled"
	PhaseFailed            = "Failed"
)

// A phaseError is an error that determines the phase of its target.
type phaseError struct {
	phase string
	error
}

func phaseFor(err error) string {
	if e, ok := errors.AsType[phaseError](err); ok {
		return e.phase
	}
	return phaseOf(pull.ReasonFor(err))
}

func phaseOf(r pull.Reason) string {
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
