package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// ErrDuplicateID indicates that another running process has the local node ID.
var ErrDuplicateID = errors.New("duplicate node ID")

// Parameters of duplicate ID detection.
const (
	probeAttempts = 3                // failed pings, of 500 ms each, before a process counts as dead
	probeInterval = 15 * time.Second // between checks of unresolved duplicates
	maxProbes     = 16               // concurrent pings
	maxConflicts  = 64               // approximate bound on view.conflicts
)

// duplicateLoop resolves duplicate node IDs until ctx ends.
func (g *Group) duplicateLoop(ctx context.Context) {
	for backoff.SleepOrWake(ctx, probeInterval, g.view.conflicted) == nil {
		g.probeDuplicates(ctx, g.view.duplicates(""))
	}
}

// checkOwnID returns [ErrDuplicateID] if an older process with the local node ID responds.
func (g *Group) checkOwnID(ctx context.Context) error {
	own := g.view.duplicates(g.cfg.ID)
	if len(own) == 0 {
		return nil
	}
	g.probeDuplicates(ctx, own)
	holder, ok := g.view.displacedBy(g.cfg.ID)
	if !ok {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrDuplicateID, duplicateReason(g.cfg.ID, holder))
}

// probeDuplicates pings the processes and updates the view.
func (g *Group) probeDuplicates(ctx context.Context, all []process) {
	var wait sync.WaitGroup
	slots := make(chan struct{}, maxProbes)
	for _, p := range all {
		if p.name == g.view.selfName {
			continue
		}
		slots <- struct{}{}
		wait.Go(func() {
			defer func() { <-slots }()
			responded := g.responds(ctx, p)
			if ctx.Err() == nil {
				g.view.recordProbe(p, responded)
			}
		})
	}
	wait.Wait()
	if ctx.Err() == nil {
		g.view.resolveDuplicates(all, time.Now())
	}
}

// responds reports whether p replies to a ping. Pings include the process name, so a successor at
// the same address does not reply. A process that had the local address must have exited.
func (g *Group) responds(ctx context.Context, p process) bool {
	if p.addr == g.self {
		return false
	}
	for range probeAttempts {
		if ctx.Err() != nil {
			return false
		}
		if _, err := g.list.Ping(p.name, net.UDPAddrFromAddrPort(p.addr)); err == nil {
			return true
		}
	}
	return false
}

// duplicates returns the live processes that share the node ID id. If id is empty, it covers all
// IDs and includes duplicates that have exited since the previous call.
func (v *view) duplicates(id string) []process {
	v.mu.Lock()
	defer v.mu.Unlock()
	var list []process
	if id == "" {
		list, v.conflicts = v.conflicts, nil
	}
	for each, e := range v.entries {
		if len(e.live) > 1 && (id == "" || id == each) {
			list = append(list, e.live...)
		}
	}
	slices.SortFunc(list, func(a, b process) int { return strings.Compare(a.name, b.name) })
	return slices.CompactFunc(list, func(a, b process) bool { return a.name == b.name })
}

// reportConflict schedules a duplicate check for e. The caller holds mu.
func (v *view) reportConflict(e *entry) {
	if len(v.conflicts) < maxConflicts {
		v.conflicts = append(v.conflicts, e.live...)
	}
	select {
	case v.conflicted <- struct{}{}:
	default:
	}
}

// recordProbe records the result of a ping.
func (v *view) recordProbe(p process, responded bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	e := v.entries[p.rec.ID]
	if v.closed || e == nil {
		return
	}
	for i := range e.live {
		if e.live[i].name == p.name {
			e.live[i].probed = true
			e.live[i].unresponsive = !responded
		}
	}
}

// resolveDuplicates selects the holder of each probed node ID and rejects newer processes if the
// holder responds.
func (v *view) resolveDuplicates(all []process, now time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.closed {
		return
	}
	for _, p := range all {
		e := v.entries[p.rec.ID]
		if e == nil || len(e.live) == 0 {
			continue
		}
		before := e.holder.name
		e.choose(v.selfName)
		if e.holder.name != before {
			v.signal()
		}
		holder := e.holder
		if holder.unresponsive || holder.stopping() || (!holder.probed && holder.name != v.selfName) {
			continue // the holder is not known to be alive
		}
		if p.name == holder.name || !holder.before(p) {
			continue // the holder itself, or its dead predecessor
		}
		v.rejectDuplicate(p, holder, now)
	}
}

// displacedBy returns the responding remote process that holds id, if any.
func (v *view) displacedBy(id string) (process, bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	e := v.entries[id]
	heldByRival := e != nil && len(e.live) >= 2 && e.holder.name != v.selfName
	if !heldByRival || !e.holder.probed || e.holder.unresponsive || e.holder.stopping() {
		return process{}, false
	}
	return e.holder, true
}

// stopping reports whether p has announced a restart or departure.
func (p process) stopping() bool { return p.rec.Restarting || p.rec.Leaving }

// choose sets the holder to the oldest process that is not known to have exited, or else to the
// newest process.
func (e *entry) choose(selfName string) {
	var holder, newest *process
	for i := range e.live {
		p := &e.live[i]
		if newest == nil || newest.before(*p) {
			newest = p
		}
		if (p.name == selfName || !e.exited(*p)) && (holder == nil || p.before(*holder)) {
			holder = p
		}
	}
	if holder == nil {
		holder = newest
	}
	if holder != nil {
		e.holder = *holder
	}
}

// exited reports whether p failed a probe, announced its stop, or lost its address to a newer
// process.
func (e *entry) exited(p process) bool {
	return p.unresponsive || p.stopping() || slices.ContainsFunc(e.live, func(q process) bool {
		return q.addr == p.addr && p.before(q)
	})
}

func duplicateReason(id string, holder process) string {
	return "node ID " + id + " is in use by " + displayName(holder.name) + " at " + holder.addr.String() +
		"; the cache directory was probably copied. Remove the file node-id from the copy"
}

// rejectDuplicate records the rejection of p and logs it once. The caller holds mu.
func (v *view) rejectDuplicate(p, holder process, now time.Time) {
	key := p.rec.ID + "@" + p.addr.String() // unlike the name, stable across restarts
	reason := duplicateReason(p.rec.ID, holder)
	r := v.rejected[key]
	if r == nil {
		v.expireRejections(now)
		if len(v.rejected) >= maxRejections {
			return
		}
		r = &loggedRejection{}
		v.rejected[key] = r
	}
	again := r.Reason == reason
	r.Rejection = Rejection{Name: displayName(p.name), Addr: p.addr, Reason: reason, Last: now}
	if !again {
		r.logged = now
		v.stats.Duplicates.Add(1)
		v.stats.Rejections.Add(1)
		logMember(v.log, slog.LevelWarn, "duplicate node ID", p.name, p.addr, "reason", reason)
	}
}
