package warm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// zoneHistory is the state that one pass over a zone leaves for the next.
type zoneHistory struct {
	latest  *Status   // replaced, never modified
	refusal error     // why the zone is not admitted; nil if it is
	lost    time.Time // start of PhaseDataLost
	absent  absences  // the restarting members whose copies the latest verification lacked
}

// A zonePass verifies and repairs a tenant's target in one zone.
type zonePass struct {
	pass
	*zoneHistory
	zone      string
	holders   int        // members that can store copies and have not failed
	failed    int        // members that could store copies, but are down
	reserved  bool       // the reservation included the zone when the pass started
	postponed bool       // the repair waits for an absent member of the zone
	todo      assignment // the shares to load
}

// splitByZone creates p.passes, and forgets the zones that the target no longer covers.
func (p *tenantPass) splitByZone() {
	reservation, active := p.registry.Reservation(p.target.Name)
	earlier := p.byZone
	p.byZone = make(map[string]*zoneHistory)
	for _, zone := range p.zones {
		z := &zonePass{zone: zone, zoneHistory: earlier[zone], reserved: active && reservation.Zones.Contains(zone)}
		if z.zoneHistory == nil {
			z.zoneHistory = &zoneHistory{latest: &Status{Phase: PhasePending}}
			if active && !z.reserved { // an earlier coordinator may have refused the zone
				z.refusal = phaseError{PhaseNoNodes, errors.New("the nodes do not respond")}
			}
		}
		inZone := *p.inventory
		inZone.zones = []string{zone}
		z.pass = pass{inventory: &inZone, status: proto.CloneOf(z.latest)}
		mayWait := z.status.Phase == PhaseDataLost && time.Since(z.lost) < restartWait
		for _, m := range p.members() {
			z.postponed = z.postponed || (mayWait && m.Zone == zone && m.State != member.Alive)
			takesData := !m.Draining && (!m.NoOwner || p.target.EveryNode)
			switch {
			case m.Zone != zone || !takesData:
			case m.State == member.Down:
				z.failed++
			default:
				z.holders++
			}
		}
		p.byZone[zone] = z.zoneHistory
		p.passes = append(p.passes, z)
	}
}

// compareZones orders zones by priority, for when the tenant's limit does not allow all of them. Reserved zones come
// first, so that a new zone displaces none. Ties go to the zone with more cached data, then with more nodes.
func compareZones(a, b *zonePass) int {
	switch {
	case a.reserved == b.reserved:
		return cmp.Or(cmp.Compare(b.status.CachedBytes, a.status.CachedBytes), cmp.Compare(b.holders, a.holders))
	case a.reserved:
		return -1
	}
	return 1
}

// examine verifies the zone and sets z.status.Phase, z.refusal and z.todo. changed means that the listing differs from
// the previous one. A zone with fewer nodes than replicas is refused only if hasOtherZones is set. Otherwise it loads
// as many copies as it can.
func (z *zonePass) examine(ctx context.Context, changed, hasOtherZones bool) error {
	todo, onlyRestarts, err := z.findMissing(ctx)
	wasComplete := z.refusal == nil && (z.status.Phase == PhaseCached || z.status.Phase == PhaseRestarting)
	// A new coordinator knows only the reservation, and the failed member may have been its predecessor.
	mayHaveBeenComplete := wasComplete || (z.reserved && z.refusal == nil && z.status.Phase == PhasePending)
	tooFewNodes := hasOtherZones && z.holders < z.replicas()
	// The target's phase omits refused zones, so refusing such a zone at once would hide the loss.
	lostItsNodes := mayHaveBeenComplete && tooFewNodes && z.holders+z.failed >= z.replicas()
	switch {
	case err != nil:
		return err
	case len(todo) == 0:
		z.refusal = nil
		z.enter(PhaseCached)
	case onlyRestarts && z.refusal != nil: // absent members cannot report their space
	case onlyRestarts && time.Since(z.absent.oldest()) < restartWait:
		z.enter(PhaseRestarting)
	case z.postponed:
	case wasComplete && !changed, lostItsNodes:
		z.enter(PhaseDataLost) // the client sees the loss before the repair starts
		z.lost = z.absent.oldest()
	case tooFewNodes:
		z.enter(PhasePending)
		z.refusal = phaseError{PhaseNoNodes,
			fmt.Errorf("%d of %d needed nodes are available", z.holders, z.replicas())}
	default:
		if z.status.Error == "" { // a failure stays visible until the retry makes progress
			z.enter(PhaseWarming)
		}
		z.todo = todo
		start := time.Now()
		z.refusal = z.checkSpace(ctx, todo, z.isGuaranteed())
		z.verifyTime += time.Since(start) // a refused zone repeats the scan for space in every pass
	}
	return nil
}

// isGuaranteed reports whether the administrator has granted the target its space. That holds for a Dataset and for the
// reload of a pin, but not for a tenant's warm-up of a directory, whose limit the tenant can choose.
func (z *zonePass) isGuaranteed() bool {
	owner := dataset.Rule{Tenant: z.target.Tenant}.Owner()
	if isReload := owner != z.target.Tenant; isReload {
		return owner != dataset.RootTenant
	}
	return !strings.Contains(z.target.Name, DirTargetMarker)
}

// enter sets a phase that is not a failure.
func (z *zonePass) enter(phase string) {
	z.status.Phase = phase
	z.status.Error = ""
}

// fail records err in the zone's status, unless it is nil.
func (z *zonePass) fail(err error) {
	if err != nil {
		z.status.Phase = phaseFor(err)
		z.status.Error = pull.DetailFor(err)
	}
}

// findMissing returns the shares that are incomplete, and whether restarts explain all that they lack.
func (z *zonePass) findMissing(ctx context.Context) (todo assignment, onlyRestarts bool, err error) {
	start := time.Now()
	absent := make(absences)
	onlyRestarts = true
	todo, err = z.verify(ctx, func(o outcome) bool {
		if id := z.restartingHolder(o); id != "" {
			absent[id] = cmp.Or(z.absent[id], start)
		} else {
			onlyRestarts = false
		}
		return true
	})
	z.absent = absent
	return todo, onlyRestarts, err
}

// repair loads the incomplete shares of an admitted zone, and fails unless everything is then cached.
func (z *zonePass) repair(ctx context.Context) error {
	if z.refusal != nil || len(z.todo) == 0 {
		return nil
	}
	z.publish(z.status)
	missing, err := z.load(ctx, z.todo)
	if err != nil {
		return err
	}
	if len(missing) == 0 {
		z.enter(PhaseCached)
		z.absent = nil
		return nil
	}
	return z.loadError()
}

// loadError explains why a tenant's load has left parts missing.
func (p *pass) loadError() error {
	for _, failure := range p.failures { // there is at most one
		return errorFor(p.describe(failure)[0])
	}
	return errors.New("the nodes did not retain the data: check their cache policy and space")
}

// combine returns the status of the target. Its phase and its percentage are those of the admitted zones, if
// there are any.
func (p *tenantPass) combine() *Status {
	s := &Status{
		Phase: PhaseCached, Objects: p.status.Objects, Bytes: p.status.Bytes, ListError: p.status.ListError,
		ZoneBytes: make(map[string]int64), ZoneWantedBytes: make(map[string]int64),
	}
	worstFirst := []string{PhaseDataLost, PhaseWarming, PhaseRestarting, PhaseCached} // failures have the index -1
	anyAdmitted := slices.ContainsFunc(p.passes, func(z *zonePass) bool { return z.refusal == nil })
	for _, zone := range p.zones {
		z := p.byZone[zone]
		maps.Copy(s.ZoneBytes, z.latest.ZoneBytes)
		maps.Copy(s.ZoneWantedBytes, z.latest.ZoneWantedBytes)
		s.Nodes += z.latest.Nodes
		s.FullCopies = append(s.FullCopies, z.latest.FullCopies...)
		phase, message := z.latest.Phase, z.latest.Error
		if z.refusal != nil {
			phase = phaseFor(z.refusal)
			message = pull.DetailFor(z.refusal)
			s.RefusedZones = append(s.RefusedZones,
				&warmpb.RefusedZone{Zone: protoconv.Text(zone), Phase: phase, Error: message})
			if anyAdmitted {
				continue
			}
		}
		s.WantedBytes += z.latest.WantedBytes
		s.CachedBytes += z.latest.CachedBytes
		s.FetchedBytes += z.latest.FetchedBytes
		s.FailedParts += z.latest.FailedParts
		s.Verifying = s.Verifying || z.latest.Verifying
		if slices.Index(worstFirst, phase) < slices.Index(worstFirst, s.Phase) {
			s.Phase = phase
			s.Error = message
		}
	}
	return s
}
