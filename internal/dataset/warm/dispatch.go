package warm

import (
	"context"
	"slices"
	"sync"

	"github.com/shardwell/shardwell/internal/dataset/pull"
)

const (
	// All members work at once, so that they can relay data to each other. Batches shrink in a large
	// cluster to keep about maxDispatchedObjects in the coordinator's memory.
	maxDispatchedObjects = 256 << 10
	minBatchObjects      = 16
)

// An outcome is the failure of one part on one member.
type outcome struct {
	location
	reason pull.Reason
	detail string
	chunks []uint32 // the missing chunks, if known
}

// A dispatcher has members apply one operation to their shares. It serializes the callbacks.
type dispatcher struct {
	inventory *inventory
	request   pull.Request // without items
	onBytes   func(member string, cached, fetched int64)
	onFailure func(outcome) // called at most once for each part

	mu sync.Mutex
}

// batchObjects returns the size of a batch if the given number of members work at once.
func batchObjects(members int) int {
	return min(pull.MaxItems, max(minBatchObjects, maxDispatchedObjects/max(1, members)))
}

// run fails only if ctx is done.
func (d *dispatcher) run(ctx context.Context, a assignment) error {
	size := batchObjects(len(a))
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
	var abandon pull.Result
	if member == unassigned {
		abandon = pull.Result{Reason: pull.NodeLost, Detail: "too few members are available"}
	}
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
		if abandon.Reason == "" {
			abandon = d.send(ctx, member, groups)
			continue
		}
		d.mu.Lock()
		for _, group := range groups {
			d.report(member, group, abandon)
		}
		d.mu.Unlock()
	}
}

// send sends one batch and returns the result of [pull.Service.Send].
func (d *dispatcher) send(ctx context.Context, member string, groups [][]part) pull.Result {
	req := d.request
	if req.Op == pull.Fetch && d.inventory.forTenant() {
		req.Access = d.inventory.access()
	}
	for _, group := range groups {
		item := pull.Item{Object: d.inventory.objects.at(int(group[0].object))}
		for _, p := range group {
			if p.chunk != wholeObject {
				item.Chunks = append(item.Chunks, p.chunk)
			}
		}
		req.Items = append(req.Items, item)
	}
	return d.inventory.cfg.Pull.Send(ctx, member, req, func(progress pull.Progress) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.onBytes(member, progress.CachedBytes, progress.FetchedBytes)
		for _, result := range progress.Results {
			d.report(member, groups[result.Item], result)
		}
	})
}

// report converts the result for an object to outcomes of its failed parts. The caller holds d.mu.
func (d *dispatcher) report(member string, parts []part, result pull.Result) {
	if result.Reason == "" {
		return
	}
	slices.Sort(result.Missing)
	for _, p := range parts {
		o := outcome{location{member, p}, result.Reason, result.Detail, result.Missing}
		if p.chunk != wholeObject {
			o.chunks = []uint32{p.chunk}
			if _, missing := slices.BinarySearch(result.Missing, p.chunk); !missing && len(result.Missing) > 0 {
				continue
			}
		}
		d.onFailure(o)
	}
}
