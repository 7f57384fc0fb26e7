package warm

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
)

// An Action is an operation on the objects of a spec that runs without a job.
type Action string

// Actions for [Service.Apply].
const (
	Plan  Action = "plan"  // report the placement and whether it fits
	Check Action = "check" // verify that the objects are cached
	Unpin Action = "unpin" // remove pins and replication rules
	Evict Action = "evict" // unpin, then remove the objects from all caches
)

// An Event is one result of an action. Exactly one field is set; the last event has the summary.
type Event struct {
	Missing *Missing `json:"missing,omitempty"`
	Summary *Summary `json:"summary,omitempty"`
}

// A Summary is the result of an action.
type Summary struct {
	Objects     int64                 `json:"objects"`
	Bytes       int64                 `json:"bytes"`       // of one copy
	CachedBytes int64                 `json:"cachedBytes"` // found by Check or removed by Evict, in all copies
	Missing     int64                 `json:"missing"`     // number of Missing events
	Counts      map[pull.Reason]int64 `json:"counts"`
	Nodes       []NodeSummary         `json:"nodes"`
	Shortfalls  []Shortfall           `json:"shortfalls"`
	Unpinned    int64                 `json:"unpinned"` // number of pins removed
	Pins        []string              `json:"pins"`     // URIs of other pins that still cover some objects
}

// NodeSummary is one node's share of a [Summary].
type NodeSummary struct {
	Node        string `json:"node"`
	Parts       int64  `json:"parts"`
	Bytes       int64  `json:"bytes"`
	CachedBytes int64  `json:"cachedBytes"`
}

// Apply performs an action and passes its events to report. An error from report cancels it. An
// invalid spec yields a [*config.Error]. Missing objects are events, not errors.
func (s *Service) Apply(ctx context.Context, action Action, spec Spec, list []byte, report func(Event) error) error {
	if err := spec.Validate(list); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r := &actionRun{
		summary: Summary{
			Counts:     map[pull.Reason]int64{},
			Nodes:      []NodeSummary{},
			Shortfalls: []Shortfall{},
			Pins:       []string{},
		},
	}
	r.onMissing = func(m Missing) {
		if m.Reason == pull.NotFound && (action == Evict || action == Unpin) {
			r.notFound = append(r.notFound, m.URI)
			return
		}
		r.summary.Missing++
		r.summary.Counts[m.Reason]++
		if err := report(Event{Missing: &m}); err != nil {
			cancel(err)
		}
	}
	group := s.cfg.Budget.Open(budget.Admin)
	defer group.Close()
	var err error
	r.plan, err = resolvePlan(ctx, s.cfg, group, spec, list, r.onMissing)
	if err == nil {
		err = r.run(ctx, action)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	return report(Event{Summary: &r.summary})
}

type actionRun struct {
	*plan
	onMissing func(Missing)
	notFound  []string // URIs that match no object, but may name pins
	summary   Summary
}

func (r *actionRun) run(ctx context.Context, action Action) error {
	a, err := r.assign()
	if err != nil {
		return err
	}
	sum := &r.summary
	cached := make(map[string]int64)
	d := dispatcher{plan: r.plan, request: pull.Request{Op: pull.Check}}
	d.onBytes = func(member string, n, _ int64) { cached[member] += n }
	d.onPart = func(o outcome) {
		if o.reason != "" {
			for _, m := range r.describe(o) {
				r.onMissing(m)
			}
		}
	}
	switch action {
	case Plan:
		sum.Shortfalls, err = r.shortfalls(ctx, a)
		if err == nil && len(sum.Shortfalls) == 0 && r.spec.Pin > 0 {
			pins, capacity := r.pins()
			err = r.cfg.Policy.Registry.CheckPins(pins, capacity)
		}
	case Check:
		err = d.run(ctx, a)
	case Unpin:
		r.unpin(ctx)
	case Evict:
		r.unpin(ctx)
		if err := r.excludePinned(ctx); err != nil {
			return err
		}
		if err := r.excludeShared(ctx); err != nil {
			return err
		}
		a = r.assignEverywhere()
		d.request.Op = pull.Evict
		err = d.run(ctx, a)
	default:
		err = &config.Error{What: fmt.Sprintf("unknown action %q", action)}
	}
	sum.Objects = int64(r.objects.len())
	sum.Bytes = r.objects.bytes
	for id, s := range a {
		sum.CachedBytes += cached[id]
		sum.Nodes = append(sum.Nodes, NodeSummary{r.names.of(id), int64(len(s.parts)), s.bytes, cached[id]})
	}
	slices.SortFunc(sum.Nodes, func(a, b NodeSummary) int { return strings.Compare(a.Node, b.Node) })
	return err
}

// unpin removes the pins that the same sources created, even if some objects have been deleted
// since, the pins inside selected directories, and pins that are named by their own URI.
// With a snapshot, it removes only the pins of that snapshot.
func (r *actionRun) unpin(ctx context.Context) {
	pins := r.cfg.Policy.Registry.Pins()
	var pinned []evict.Dataset
	for _, p := range pins {
		pinned = append(pinned, p.Dataset)
	}
	remove := slices.Clone(r.datasets)
	keepManifest := false
	for i, stem := range stems(r.objects, pinned) {
		ds := pinned[i]
		uri := dataset.URI(pinned[i])
		named := slices.ContainsFunc(r.notFound,
			func(u string) bool { return u == uri || strings.HasSuffix(u, "/") && strings.HasPrefix(uri, u) })
		inDir := slices.ContainsFunc(r.dirs, func(dir evict.Dataset) bool { return dir.Contains(ds) })
		selected := named || inDir || slices.Contains(r.datasets, ds) || !ds.IsDir() && stem == ds.Prefix
		sameSnapshot := pins[i].Snapshot == r.spec.Snapshot
		switch {
		case sameSnapshot && ds == objectDataset(r.snapshotManifest):
		case selected && (sameSnapshot || r.spec.Snapshot == ""):
			remove = append(remove, ds)
			r.summary.Unpinned++
		default:
			keepManifest = keepManifest || sameSnapshot
			if stem != "" || slices.ContainsFunc(r.datasets, ds.Contains) {
				r.summary.Pins = append(r.summary.Pins, uri)
			}
		}
	}
	if keepManifest {
		remove = slices.DeleteFunc(remove,
			func(ds evict.Dataset) bool { return ds == objectDataset(r.snapshotManifest) })
	}
	r.summary.Pins = slices.Compact(r.summary.Pins)
	r.cfg.Policy.Registry.Unpin(ctx, remove, r.spec.Snapshot)
}
