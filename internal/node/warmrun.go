package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/warm"
	"github.com/shardwell/shardwell/peer"
)

const (
	maxRounds  = 5               // of fetching what is missing again
	roundPause = 2 * time.Second // before the second, and more before each of the others
	roomRetry  = 3 * time.Second // after a member did not say how much room it has
)

// warmRun is a job while this node runs it.
type warmRun struct {
	n      *Node
	list   []byte
	update func(func(*warm.Record)) // changes the record

	s      *survey
	mu     sync.Mutex
	failed map[place]ending // why the last fetch failed, by what and where; of all rounds
	nodes  map[string]*warm.NodeProgress
	order  []string
	open   map[uint32]int // parts of objects that are not where they should be yet, by the object's number
}

// place is an item at a member.
type place struct {
	node string
	item warm.Item
}

// do runs the job to its end, or until ctx ends; then the error is ctx's. Other errors say why it
// could not be done at all.
func (r *warmRun) do(ctx context.Context, spec warm.Spec) error {
	if err := r.n.waitJoined(ctx); err != nil {
		return err
	}
	var misses []warm.Missing
	s, err := r.n.survey(ctx, spec, r.list, func(m warm.Missing) { misses = append(misses, m) })
	if err != nil {
		return err
	}
	r.s = s
	end, err := r.protect(ctx, spec)
	if err != nil {
		return err
	}
	defer end()
	defer r.keepHeld(ctx)()
	r.start(misses)
	lost, err := r.rounds(ctx)
	if err != nil {
		return err
	}
	return r.finish(ctx, misses, lost)
}

// waitJoined waits until the cluster was looked for: before, this node would own everything.
func (n *Node) waitJoined(ctx context.Context) error {
	select {
	case <-n.cluster.Joined():
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// protect sees that what is brought fits and stays, until the returned function is called.
func (r *warmRun) protect(ctx context.Context, spec warm.Spec) (end func(), err error) {
	if !spec.Force {
		short, err := r.room(ctx)
		if err != nil {
			return nil, err
		}
		if len(short) > 0 {
			return nil, errors.New(tooLarge(short))
		}
	}
	if spec.Pin > 0 {
		if err := r.s.pin(ctx, spec.Pin); err != nil {
			return nil, err
		}
	}
	var claims []claim
	for _, d := range r.s.datasets() {
		claims = append(claims, claim{d, evict.Epoch, 0})
	}
	end = r.n.uses.add(claims...)
	ctx, cancel := context.WithTimeout(ctx, tellPatience)
	defer cancel()
	r.n.tell(ctx)
	return end, nil
}

// room returns who has too little room. A member that does not answer may be about to be found dead: then what it
// was to hold is for others.
func (r *warmRun) room(ctx context.Context) (short []warm.Short, err error) {
	for range bringTries {
		if short, err = r.s.short(ctx); err == nil || pause(ctx, roomRetry) != nil {
			return short, err
		}
		loads, err := r.s.assign()
		if err != nil {
			return nil, err
		}
		r.s.loads = loads
	}
	return short, err
}

// tooLarge says that a warm-up does not fit.
func tooLarge(short []warm.Short) string {
	var parts []string
	for _, s := range short[:min(len(short), 3)] {
		parts = append(parts, fmt.Sprintf("%s would have to keep %.1f MiB and has room for %.1f MiB", s.Node, mib(s.NeedBytes), mib(s.RoomBytes)))
	}
	more := ""
	if len(short) > len(parts) {
		more = fmt.Sprintf("; and %d more", len(short)-len(parts))
	}
	return "it does not fit: " + strings.Join(parts, "; ") + more + ": name less, or go on all the same with --force"
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }

// toPin returns which sets of a survey are to be pinned for so long from now, with their bytes: those that are not pinned for
// longer by somebody else's wish.
func (s *survey) toPin(ttl time.Duration, now time.Time) map[evict.Dataset]int64 {
	copies := int64(1)
	if s.spec.EveryNode {
		copies = int64(len(s.loads))
	}
	bytes, at := make([]int64, len(s.sets)), 0
	for _, o := range s.found.manifest.All() {
		if !s.sets[at].Covers(o) { // seldom: objects come in order, mostly
			at = slices.IndexFunc(s.sets, func(d warm.Dataset) bool { return d.Covers(o) })
		}
		bytes[at] += o.Size * copies
	}
	sets := make(map[evict.Dataset]int64)
	for i, d := range s.sets {
		if until, ok := s.n.uses.pinnedUntil(evict.Dataset(d)); !ok || !until.After(now.Add(ttl)) {
			sets[evict.Dataset(d)] = bytes[i]
		}
	}
	return sets
}

// tryPin says why a pin for so long would be refused.
func (s *survey) tryPin(ctx context.Context, ttl time.Duration) error {
	capacity, err := s.n.capacity(ctx)
	if err != nil {
		return err
	}
	now := time.Now()
	_, _, err = s.n.uses.now().Pin(s.toPin(ttl, now), capacity, now.Add(ttl).UnixNano(), now.UnixNano())
	return err
}

// pin pins what a survey is about, for so long from now.
func (s *survey) pin(ctx context.Context, ttl time.Duration) error {
	capacity, err := s.n.capacity(ctx)
	if err != nil {
		return err
	}
	now := time.Now()
	if err := s.n.uses.pin(s.toPin(ttl, now), capacity, now.Add(ttl), now); err != nil {
		return err
	}
	s.n.tell(ctx)
	return nil
}

// pinnedUntil returns until when all that a survey is about is pinned, in nanoseconds since 1970; 0: some of it is not.
func (s *survey) pinnedUntil() (first int64) {
	for i, d := range s.sets {
		until, ok := s.n.uses.pinnedUntil(evict.Dataset(d))
		if !ok {
			return 0
		}
		if at := until.UnixNano(); i == 0 || at < first {
			first = at
		}
	}
	return first
}

// start notes what is to be done.
func (r *warmRun) start(misses []warm.Missing) {
	parts, bytes := total(r.s.loads)
	r.nodes, r.open = make(map[string]*warm.NodeProgress), make(map[uint32]int)
	for id, l := range r.s.loads {
		r.nodes[id] = &warm.NodeProgress{Node: r.n.nameOf(id), Bytes: l.Bytes}
		r.order = append(r.order, id)
		for _, it := range l.Items {
			r.open[it.Object]++
		}
	}
	slices.SortFunc(r.order, func(a, b string) int { return strings.Compare(r.nodes[a].Node, r.nodes[b].Node) })
	r.update(func(rec *warm.Record) {
		rec.Progress = warm.Progress{Objects: int64(r.s.found.manifest.Len()) + int64(len(misses)), Bytes: bytes, Parts: parts, FailedParts: int64(len(misses))}
		for _, id := range r.order {
			rec.Progress.Nodes = append(rec.Progress.Nodes, *r.nodes[id])
		}
	})
}

// moved counts bytes that a member holds.
func (r *warmRun) moved(node string, held, fetched int64) {
	r.mu.Lock()
	if p := r.nodes[node]; p != nil {
		p.DoneBytes = min(p.Bytes, p.DoneBytes+held)
	}
	r.mu.Unlock()
	r.update(func(rec *warm.Record) {
		rec.Progress.DoneBytes = min(rec.Progress.Bytes, rec.Progress.DoneBytes+held)
		rec.Progress.FetchedBytes += fetched
		r.copyNodes(&rec.Progress)
	})
}

// came notes that a part of an object is where it should be.
func (r *warmRun) came(object uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.open[object]--; r.open[object] <= 0 {
		delete(r.open, object)
	}
}

// doneObjects returns how many objects are where they should be, with all of their parts and copies.
func (r *warmRun) doneObjects() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return int64(r.s.found.manifest.Len() - len(r.open))
}

func (r *warmRun) copyNodes(p *warm.Progress) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.Nodes = p.Nodes[:0:0]
	for _, id := range r.order {
		p.Nodes = append(p.Nodes, *r.nodes[id])
	}
}

// rounds fetches, checks, and fetches again what may still be had. It returns what is missing in the end.
func (r *warmRun) rounds(ctx context.Context) (lost map[place]ending, err error) {
	todo := r.s.loads
	r.failed = make(map[place]ending)
	for round := 1; ; round++ {
		if err := r.s.sweep(ctx, r.fetchOrder(todo)); err != nil {
			return nil, err
		}
		if r.s.loads, err = r.s.assign(); err != nil { // members may have come and gone
			return nil, err
		}
		if lost, err = r.check(ctx); err != nil || len(lost) == 0 {
			return lost, err
		}
		todo = r.again(lost, round)
		if len(todo) == 0 || round == maxRounds {
			return lost, nil
		}
		if takesTime(lost) {
			if err := pause(ctx, time.Duration(round)*r.n.jobs.roundPause); err != nil {
				return nil, err
			}
		}
		r.update(func(rec *warm.Record) { rec.Progress.Checking = false })
	}
}

// takesTime reports whether some is missing for a reason that passes by itself: a member that restarts, an origin that
// does not answer.
func takesTime(lost map[place]ending) bool {
	for _, v := range lost {
		if v.reason == warm.NodeLost || v.reason == warm.Unavailable {
			return true
		}
	}
	return false
}

// fetchOrder is the order by which members bring loads.
func (r *warmRun) fetchOrder(loads map[string]*warm.Load) order {
	spec := r.s.spec
	b := peer.Bring{Do: peer.DoFetch, Fill: spec.EveryNode, AtOnce: spec.Parallel, MaxRate: spec.OriginRate}
	if spec.EveryNode { // all ask for the same, which leaves the origin once
		b.Hold, b.HoldFor = prefixes(r.s.datasets()), r.n.jobs.holdWhile
	} else if spec.OriginRate > 0 {
		b.MaxRate = max(1, spec.OriginRate/int64(max(1, len(loads))))
	}
	return order{Bring: b, loads: loads, moved: r.moved, done: func(v ending) {
		if v.reason == "" {
			r.mu.Lock()
			delete(r.failed, place{v.node, v.item})
			r.mu.Unlock()
			r.came(v.item.Object)
			r.update(func(rec *warm.Record) { rec.Progress.DoneObjects = r.doneObjects() })
			return
		}
		r.mu.Lock()
		r.failed[place{v.node, v.item}] = v
		if v.reason == notOwnedHere { // no failure: it is somebody else's now
			r.mu.Unlock()
			return
		}
		if p := r.nodes[v.node]; p != nil {
			p.Failed++
		}
		r.mu.Unlock()
		r.update(func(rec *warm.Record) {
			rec.Progress.FailedParts++
			r.copyNodes(&rec.Progress)
		})
	}}
}

// check asks all members whether they hold what they should.
func (r *warmRun) check(ctx context.Context) (lost map[place]ending, err error) {
	r.update(func(rec *warm.Record) { rec.Progress.Checking = true })
	lost = make(map[place]ending)
	held := make(map[string]int64)
	err = r.s.sweep(ctx, order{Bring: peer.Bring{Do: peer.DoCheck}, loads: r.s.loads,
		moved: func(node string, n, _ int64) {
			r.mu.Lock()
			defer r.mu.Unlock()
			held[node] += n
		},
		done: func(v ending) {
			r.mu.Lock()
			defer r.mu.Unlock()
			if v.reason == "" {
				return
			}
			at := place{v.node, v.item}
			if why, ok := r.failed[at]; ok && v.reason == warm.NotCached && why.reason != notOwnedHere {
				v.reason, v.detail = why.reason, why.detail
			}
			lost[at] = v
		}})
	if err != nil {
		return nil, err
	}
	all, bytes := total(r.s.loads)
	r.mu.Lock()
	sum := int64(0)
	r.nodes, r.order = make(map[string]*warm.NodeProgress), nil
	for id, l := range r.s.loads {
		r.nodes[id] = &warm.NodeProgress{Node: r.n.nameOf(id), Bytes: l.Bytes, DoneBytes: held[id]}
		r.order = append(r.order, id)
		sum += held[id]
	}
	clear(r.open)
	for at := range lost {
		r.nodes[at.node].Failed++
		r.open[at.item.Object]++
	}
	slices.SortFunc(r.order, func(a, b string) int { return strings.Compare(r.nodes[a].Node, r.nodes[b].Node) })
	r.mu.Unlock()
	r.update(func(rec *warm.Record) {
		p := &rec.Progress
		p.Parts, p.Bytes, p.DoneObjects, p.DoneBytes, p.FailedParts = all, bytes, r.doneObjects(), sum, rec.Progress.Objects-int64(r.s.found.manifest.Len())+int64(len(lost))
		r.copyNodes(p)
	})
	return lost, nil
}

// again returns what of lost may be had after all. A place that is full once may have been full of what
// was about to go.
func (r *warmRun) again(lost map[place]ending, round int) map[string]*warm.Load {
	loads := make(map[string]*warm.Load)
	for at, v := range lost {
		switch v.reason {
		case warm.Forbidden, warm.NotFound, warm.Changed, warm.DiskFailed:
			continue
		case warm.NoRoom:
			if round > 1 {
				continue
			}
		}
		l := loads[at.node]
		if l == nil {
			l = &warm.Load{}
			loads[at.node] = l
		}
		l.Items = append(l.Items, at.item)
		l.Bytes += at.item.BytesOf(r.n.geometry, r.s.found.manifest.At(int(at.item.Object)))
	}
	for _, l := range loads {
		slices.SortFunc(l.Items, warm.Item.Compare)
	}
	return loads
}

// finish pins for the time that was asked for, and writes down how the job has ended.
func (r *warmRun) finish(ctx context.Context, misses []warm.Missing, lost map[place]ending) error {
	var pin time.Duration
	r.update(func(rec *warm.Record) { pin = rec.Spec.Pin }) // who has joined may have asked for one
	if pin > 0 {
		if err := r.s.pin(ctx, pin); err != nil {
			return err
		}
	}
	if r.s.spec.EveryNode && pin > 0 { // else it ends by itself, so that what holds for longer by another's wish stays
		if err := r.s.holdOn(ctx, r.s.datasets(), pin); err != nil {
			return err
		}
	}
	until := r.s.pinnedUntil()
	for _, v := range lost {
		r.s.missing(v, func(m warm.Missing) { misses = append(misses, m) })
	}
	slices.SortFunc(misses, warm.Missing.Compare)
	r.update(func(rec *warm.Record) {
		for _, m := range misses {
			rec.Miss(m)
		}
		rec.PinnedUntil = until
		rec.State = warm.Done
		if rec.Lost() > 0 {
			rec.State = warm.Partly
		}
	})
	return nil
}

// keepHeld has all members hold what they are to have copies of, also those that are done with it or take long for one call, until
// the returned function is called.
func (r *warmRun) keepHeld(ctx context.Context) (end func()) {
	if !r.s.spec.EveryNode {
		return func() {}
	}
	ctx, stop := context.WithCancel(ctx)
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for pause(ctx, r.n.jobs.holdWhile/4) == nil {
			_ = r.s.holdOn(ctx, r.s.datasets(), r.n.jobs.holdWhile) // an error is ctx's
		}
	})
	return func() {
		stop()
		renewing.Wait()
	}
}

// holdOn tells all members that a survey is about for how long they are to hold datasets as if they owned them.
func (s *survey) holdOn(ctx context.Context, sets []evict.Dataset, ttl time.Duration) error {
	ids, err := s.members()
	if err != nil {
		return ctx.Err() // one that was named has gone
	}
	group, inner := errgroup.WithContext(ctx)
	group.SetLimit(membersAtOnce)
	for _, id := range ids {
		group.Go(func() error {
			b := peer.Bring{Do: peer.DoCheck, Hold: prefixes(sets), HoldFor: ttl}
			err := s.n.bring(inner, id, b, func(peer.Brought) error { return nil })
			if err != nil && ctx.Err() == nil {
				s.n.log.Warn("a member was not told how long to hold what was warmed up", "peer", id, "error", err)
			}
			return ctx.Err()
		})
	}
	return group.Wait()
}
