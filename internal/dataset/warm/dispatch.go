package warm

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore/backoff"
)

const (
	// All members work at once, so that they can relay data to each other. Batches shrink in a large
	// cluster to keep about maxDispatchedObjects in the coordinator's memory.
	maxDispatchedObjects = 256 << 10
	minBatchObjects      = 16

	batchAttempts   = 3
	batchRetryDelay = time.Second
)

// An outcome is the result of one part on one member.
type outcome struct {
	member string
	part   part
	reason Reason // empty on success
	detail string
	chunks []uint32 // the missing chunks, if known
}

// A dispatcher has members apply one operation to their shares. It serializes the callbacks.
type dispatcher struct {
	plan    *plan
	request batchRequest // without items
	onBytes func(member string, cached, fetched int64)
	onPart  func(outcome) // called once for each part

	mu sync.Mutex
}

// run fails only if ctx is done.
func (d *dispatcher) run(ctx context.Context, a assignment) error {
	size := min(maxBatchObjects, max(minBatchObjects, maxDispatchedObjects/max(1, len(a))))
	var members sync.WaitGroup
	for id, s := range a {
		members.Go(func() { d.runShare(ctx, id, s.parts, size) })
	}
	members.Wait()
	return ctx.Err()
}

// runShare sends a share in batches. It abandons the share if the member or its origin is
// unavailable, because every further batch would wait for the same timeout.
func (d *dispatcher) runShare(ctx context.Context, member string, parts []part, size int) {
	var abandon outcome
	for len(parts) > 0 && ctx.Err() == nil {
		var groups [][]part // one per object
		for len(parts) > 0 && len(groups) < size {
			n := 1
			for n < len(parts) && parts[n].object == parts[0].object {
				n++
			}
			groups = append(groups, parts[:n])
			parts = parts[n:]
		}
		if abandon.reason == "" {
			groups, abandon = d.sendWithRetries(ctx, member, groups)
		}
		d.mu.Lock()
		for _, group := range groups {
			d.report(member, group, itemResult{Reason: abandon.reason, Detail: abandon.detail})
		}
		d.mu.Unlock()
	}
}

// sendWithRetries returns the groups that have no result, and the reason to abandon the share.
func (d *dispatcher) sendWithRetries(
	ctx context.Context, member string, groups [][]part,
) (rest [][]part, abandon outcome) {
	if member == unassigned {
		return groups, outcome{reason: NodeLost, detail: "too few members are available"}
	}
	for attempt := 1; ; attempt++ {
		if m := d.plan.layout.Ring.Current().Member(member); m == nil || !dataset.Alive(m) {
			return groups, outcome{reason: NodeLost, detail: "the member is unavailable"}
		}
		originDown, err := d.send(ctx, member, groups)
		groups = slices.DeleteFunc(groups, func(group []part) bool { return group == nil })
		switch {
		case originDown:
			return groups, outcome{reason: Unavailable, detail: errSkipped.Error()}
		case len(groups) == 0:
			return nil, outcome{}
		case err == nil:
			err = errors.New("incomplete response")
		}
		if attempt == batchAttempts || backoff.Sleep(ctx, batchRetryDelay) != nil {
			return groups, outcome{reason: NodeLost, detail: detailFor(err)}
		}
	}
}

// send sends one batch and sets each group that gets a result to nil.
func (d *dispatcher) send(ctx context.Context, member string, groups [][]part) (originDown bool, err error) {
	req := d.request
	if req.Op == opFetch && d.plan.access != nil {
		req.Access = d.plan.access()
	}
	for _, group := range groups {
		item := batchItem{Object: d.plan.objects.at(int(group[0].object))}
		for _, p := range group {
			if p.chunk != wholeObject {
				item.Chunks = append(item.Chunks, p.chunk)
			}
		}
		req.Items = append(req.Items, item)
	}
	var unavailable, fetched bool
	err = callBatch(ctx, d.plan.cfg.Endpoint.Conn(member), req, func(progress batchProgress) error {
		d.mu.Lock()
		defer d.mu.Unlock()
		fetched = fetched || progress.FetchedBytes > 0
		d.onBytes(member, progress.CachedBytes, progress.FetchedBytes)
		for _, result := range progress.Results {
			if result.Item < 0 || result.Item >= len(groups) {
				return errors.New("result index out of range")
			}
			unavailable = unavailable || result.Reason == Unavailable
			d.report(member, groups[result.Item], result)
			groups[result.Item] = nil
		}
		return nil
	})
	return unavailable && !fetched, err
}

// report converts the result for an object to outcomes of its parts. The caller holds d.mu.
func (d *dispatcher) report(member string, parts []part, result itemResult) {
	slices.Sort(result.Missing)
	for _, p := range parts {
		o := outcome{member, p, result.Reason, result.Detail, result.Missing}
		if p.chunk != wholeObject {
			o.chunks = []uint32{p.chunk}
			if _, missing := slices.BinarySearch(result.Missing, p.chunk); !missing && len(result.Missing) > 0 {
				o = outcome{member: member, part: p}
			}
		}
		d.onPart(o)
	}
}
