package rebalance

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/ring"
)

const (
	// A pass keeps up to parallelBatches*parallelChunks chunks requested, however many members receive them.
	// The receivers' fetch windows decide how many of those are in flight. A batch is short, so that the
	// batches in progress go to different members.
	parallelBatches = 8
	parallelChunks  = 32
	batchChunks     = 2 * parallelChunks

	reportInterval = 500 * time.Millisecond
)

// A passKind selects the objects of a pass and its pace.
type passKind string

const (
	move   passKind = "move"   // unreplicated objects, limited by Config.BytesPerSecond
	repair passKind = "repair" // replicated objects, at full speed
	drain  passKind = "drain"  // all objects, at full speed
)

// nobody stands for the holder of a chunk while no owner is alive. Requests to it fail.
const nobody = ""

// A pass offers the stored chunks in a scope to their holders once.
type pass struct {
	*Rebalancer
	kind    passKind
	scope   scope
	counts  []int // the replica counts of the objects that the pass covers
	request pull.Request

	batches errgroup.Group
	unsent  map[string]batch // by member ID; used only by run

	mu         sync.Mutex
	abandoned  map[string]pull.Result // by member ID; see pull.Service.Send
	progress   Progress
	movedBytes int64 // fetched by the receivers
	verdict    pull.Verdict
}

type batch struct {
	items  []pull.Item
	chunks int
}

func (r *Rebalancer) newPass(kind passKind, s scope) *pass {
	p := &pass{
		Rebalancer: r,
		kind:       kind,
		scope:      s,
		request: pull.Request{
			Op: pull.Move, Source: r.cfg.Policy.Self, Parallel: parallelChunks, Urgent: kind != move,
		},
		unsent:    make(map[string]batch),
		abandoned: make(map[string]pull.Result),
	}
	if kind != repair {
		p.counts = append(p.counts, 1)
	}
	if kind != move {
		p.counts = append(p.counts, r.cfg.Policy.ReplicaCounts()...)
	}
	if kind == move {
		p.request.BytesPerSecond = r.cfg.BytesPerSecond
		p.batches.SetLimit(1) // the rate, or the pause, applies to each request
	} else {
		p.batches.SetLimit(parallelBatches)
	}
	return p
}

// walk calls visit for the stored chunks that each other member should have. It returns the bytes in
// unreadable directories, and fails only if ctx is done.
func (p *pass) walk(ctx context.Context, visit func(member string, item pull.Item)) (unreadable int64, err error) {
	want := func(key ring.Key) bool {
		return slices.ContainsFunc(p.counts, func(replicas int) bool {
			return p.scope.selects(p.layout.Table(), p.cfg.Policy.Self, key, replicas)
		})
	}
	return p.cfg.Store.Walk(ctx, want, func(obj chunk.Object) error {
		for member, chunks := range p.destinations(obj) {
			visit(member, pull.Item{Object: obj, Chunks: chunks, LastRead: p.cfg.Store.LastRead(obj)})
		}
		return ctx.Err()
	})
}

// destinations returns the stored chunks of obj that other members should have, by member ID.
func (p *pass) destinations(obj chunk.Object) map[string][]uint32 {
	replicas := p.cfg.Policy.Replicas(obj)
	if !slices.Contains(p.counts, replicas) {
		return nil
	}
	id := obj.ID()
	self := p.cfg.Policy.Self
	table := p.layout.Table()
	selected := slices.DeleteFunc(p.layout.AllChunks(obj), func(index uint32) bool {
		return !p.scope.selects(table, self, p.layout.Key(obj, id, index), replicas)
	})
	if len(selected) == 0 {
		return nil
	}
	missing, _ := p.cfg.Store.Missing(obj, selected) // unreadable chunks count as missing
	destinations := make(map[string][]uint32)
	for _, index := range selected {
		if _, absent := slices.BinarySearch(missing, index); absent {
			continue
		}
		holders := dataset.LiveHolders(table, p.layout.Key(obj, id, index), replicas)
		if len(holders) == 0 {
			holders = []string{nobody}
		}
		for _, member := range holders {
			destinations[member] = append(destinations[member], index)
		}
	}
	delete(destinations, self)
	return destinations
}

// measure returns the bytes that run would offer.
func (p *pass) measure(ctx context.Context) (total int64, err error) {
	_, err = p.walk(ctx, func(_ string, item pull.Item) { total += p.layout.SizeOf(item.Object, item.Chunks...) })
	return total, err
}

// countLostPins replaces run if the chunks have nowhere to go. It counts the pinned ones as failed.
func (p *pass) countLostPins(ctx context.Context) error {
	lost := make(map[string]bool)
	_, err := p.walk(ctx, func(_ string, item pull.Item) {
		pins := p.cfg.Policy.Registry.PinsOf(item.Object)
		for _, uri := range pins {
			lost[uri] = true
		}
		if len(pins) > 0 {
			p.progress.FailedBytes += p.layout.SizeOf(item.Object, item.Chunks...)
		}
	})
	p.progress.TotalBytes = p.progress.FailedBytes
	p.progress.LostPins = slices.Sorted(maps.Keys(lost))
	return err
}

// run returns when every chunk has been confirmed or refused. It fails only if ctx is done.
func (p *pass) run(ctx context.Context) (pull.Verdict, error) {
	table := p.layout.Table()
	// A node that leaves may be stopped at any moment, so the data in use goes first. If there is other data, a second
	// walk offers everything. It cannot miss an object that came into use in between.
	unreadable, skipped := p.offer(ctx, p.kind == drain)
	if skipped {
		p.mu.Lock()
		p.progress = Progress{}
		p.verdict = pull.Converged
		p.mu.Unlock()
		unreadable, _ = p.offer(ctx, false)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	p.progress.DoneBytes = p.progress.TotalBytes - p.progress.FailedBytes - p.progress.DroppedBytes
	p.progress.FailedBytes += unreadable
	// If the ring has changed again, a receiver may have rebalanced before these chunks arrived. Repeat the pass.
	if p.movedBytes > 0 && !sameOwners(table, p.layout.Table()) {
		p.verdict = max(p.verdict, pull.Repeat)
	}
	return p.verdict, ctx.Err()
}

// offer sends the items of one walk, and waits for their results. It returns the bytes in unreadable directories, and
// whether onlyInUse has left out any item.
func (p *pass) offer(ctx context.Context, onlyInUse bool) (unreadable int64, skipped bool) {
	unreadable, _ = p.walk(ctx, func(member string, item pull.Item) {
		if onlyInUse && !p.cfg.Policy.InUse(item.Object, item.LastRead) {
			skipped = true
			return
		}
		p.enqueue(ctx, member, item)
	})
	for member := range p.unsent {
		p.flush(ctx, member)
	}
	_ = p.batches.Wait() // batches record their failures
	return unreadable, skipped
}

// runReporting is like run, and reports the progress toward total bytes periodically. It fails if report does.
func (p *pass) runReporting(ctx context.Context, total int64, report func(Progress) error) (pull.Verdict, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var done int64
	stop := backoff.Every(ctx, reportInterval, func(context.Context) {
		p.mu.Lock()
		done = min(max(done, p.progress.DoneBytes), total)
		p.mu.Unlock()
		if err := report(Progress{DoneBytes: done, TotalBytes: total}); err != nil {
			cancel(err)
		}
	})
	verdict, _ := p.run(ctx)
	stop()
	return verdict, context.Cause(ctx)
}

// enqueue adds an item to the member's next batch, and sends the batches that become full.
func (p *pass) enqueue(ctx context.Context, member string, item pull.Item) {
	for chunks := range slices.Chunk(item.Chunks, batchChunks) {
		b := p.unsent[member]
		b.items = append(b.items, pull.Item{Object: item.Object, Chunks: chunks, LastRead: item.LastRead})
		b.chunks += len(chunks)
		p.unsent[member] = b
		if b.chunks >= batchChunks {
			p.flush(ctx, member)
		}
	}
}

// flush waits until another batch may run, and starts the member's.
func (p *pass) flush(ctx context.Context, member string) {
	items := p.unsent[member].items
	delete(p.unsent, member)
	p.batches.Go(func() error {
		start := time.Now()
		p.send(ctx, member, items)
		if p.kind == move && p.cfg.BytesPerSecond == 0 {
			// Pause for as long as the batch took, to leave bandwidth for the nodes that read from this one.
			_ = backoff.Sleep(ctx, time.Since(start)) // run reports the end of ctx
		}
		return nil
	})
}

func (p *pass) send(ctx context.Context, member string, items []pull.Item) {
	p.mu.Lock()
	abandon, skip := p.abandoned[member]
	if skip {
		for _, item := range items {
			p.record(item, abandon)
		}
	}
	p.mu.Unlock()
	if skip {
		return
	}
	req := p.request
	req.Items = items
	abandon = p.cfg.Pull.Send(ctx, member, req, func(progress pull.Progress) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.progress.DoneBytes += progress.CachedBytes // run replaces this estimate
		p.movedBytes += progress.FetchedBytes
		for _, result := range progress.Results {
			p.record(items[result.Item], result)
		}
	})
	if abandon.Reason != "" {
		p.cfg.Logger.Debug("migration postponed", "member", member, "error", abandon.Detail)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.abandoned[member] = abandon
	}
}

// record counts the result of an item. The caller holds p.mu.
func (p *pass) record(item pull.Item, result pull.Result) {
	obj := item.Object
	p.progress.TotalBytes += p.layout.SizeOf(obj, item.Chunks...)
	if result.Reason == "" {
		return
	}
	failed := item.Chunks
	if len(result.Missing) > 0 {
		failed = result.Missing
	}
	if result.Reason == pull.NoSpace && !p.cfg.Policy.InUse(obj, item.LastRead) {
		p.progress.DroppedBytes += p.layout.SizeOf(obj, failed...)
		return
	}
	p.progress.FailedBytes += p.layout.SizeOf(obj, failed...)
	// Retrying on a full member helps only for pinned data, for which the member evicts other data.
	class, _ := p.cfg.Policy.Classify(obj, obj.ID())
	if result.Reason != pull.NoSpace || class == evict.Pinned {
		p.verdict = pull.RetryLater
	}
}
