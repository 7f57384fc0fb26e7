package pinstore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"

	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
)

// errStopped ends the work on a manifest after a failure that its other objects would probably repeat.
var errStopped = errors.New("stopped after a failure")

// A pass compares the manifests with the cache once, and fetches the difference. Its maps have the key nil on a node
// without disks.
type pass struct {
	*Restorer
	pins      []dataset.Pin // in this zone, with a manifest
	manifests []dataset.Pin // the first of those for each manifest

	needs      map[*disk.Dir]disk.Amount // see measure; nil until data is found to be missing
	excess     map[*disk.Dir]string      // why the pins do not fit, or ""
	hasVictims map[*disk.Dir]bool        // for the directories that have been searched since the latest batch

	gap     *Gap
	refused bool // a download; see isRefusal
}

func (r *Restorer) newPass(pins []dataset.Pin) *pass {
	p := &pass{Restorer: r, hasVictims: make(map[*disk.Dir]bool)}
	seen := make(map[ref]bool)
	for _, pin := range pins {
		if pin.Manifest == (ref{}) || !pin.Zones.Contains(r.Cache.Policy.Layout.Zone) {
			continue
		}
		p.pins = append(p.pins, pin)
		if !seen[pin.Manifest] {
			seen[pin.Manifest] = true
			p.manifests = append(p.manifests, pin)
		}
	}
	return p
}

func (p *pass) run(ctx context.Context) {
	for _, pin := range p.manifests {
		err := p.restore(ctx, pin)
		if err != nil && !errors.Is(err, errStopped) {
			p.noteGap(pin, pull.Other, pull.DetailFor(err))
		}
	}
}

// isGone reports whether the origin no longer has the pinned version. A refusal can end, as when keys are renewed.
func isGone(reason pull.Reason) bool { return reason == pull.NotFound || reason == pull.Changed }

// isRefusal reports whether a retry will probably be wasted. An outage ends a pass early, so its retries cost little.
func isRefusal(reason pull.Reason) bool { return reason == pull.Forbidden || reason == pull.NoSpace }

// noteGap keeps the first gap that a retry could close, or else the first of all.
func (p *pass) noteGap(pin dataset.Pin, reason pull.Reason, detail string) {
	if p.gap == nil || (isGone(p.gap.Reason) && !isGone(reason)) {
		p.gap = &Gap{Dataset: pin.Dataset, Reason: reason, Detail: detail}
	}
}

// eachOwned calls visit with each pinned object of a pin's manifest, and those of its chunks that this member owns.
func (p *pass) eachOwned(ctx context.Context, pin dataset.Pin, visit func(chunk.Object, []uint32) error) error {
	reader, err := p.Manifests.Open(ctx, pin.Manifest)
	if err != nil {
		return err
	}
	policy := p.Cache.Policy
	bucket := objstore.Bucket{Origin: reader.Header.Origin, Name: reader.Header.Bucket}
	for info, err := range reader.All(ctx) {
		if err != nil {
			return err
		}
		obj := bucket.Object(info)
		id := obj.ID()
		owned := slices.DeleteFunc(policy.Layout.AllChunks(obj), func(index uint32) bool {
			return !policy.IsAssigned(obj, id, index)
		})
		if class, _ := policy.Classify(obj, id); class != evict.Pinned || len(owned) == 0 {
			continue
		}
		if err := visit(obj, owned); err != nil {
			return err
		}
	}
	return nil
}

// restore fetches what this member lacks of a pin's manifest, and has room for.
func (p *pass) restore(ctx context.Context, pin dataset.Pin) error {
	var batch []pull.Item
	err := p.eachOwned(ctx, pin, func(obj chunk.Object, owned []uint32) error {
		p.Cache.Keep(obj, evict.Arrival{Cause: evict.Move}) // a reader's copy would remain the first to be evicted
		missing, _ := p.Cache.Missing(obj, owned)           // all of them after an error
		if len(missing) == 0 || !p.mayStore(ctx, pin, obj, missing[0]) {
			return nil
		}
		p.held.add(p.Cache.Disks.DirFor(obj.ID()), p.footprint(obj, missing).Bytes)
		batch = append(batch, pull.Item{Object: obj, Chunks: missing})
		if len(batch) < pull.MaxItems {
			return nil
		}
		items := batch
		batch = nil
		return p.fetch(ctx, pin, items)
	})
	if err != nil || len(batch) == 0 {
		return err
	}
	return p.fetch(ctx, pin, batch)
}

// mayStore reports whether a chunk is worth downloading. It evicts nothing.
func (p *pass) mayStore(ctx context.Context, pin dataset.Pin, obj chunk.Object, index uint32) bool {
	d := p.Cache.Disks.DirFor(obj.ID())
	if d != nil && d.State() == disk.Down {
		return false // its recovery causes another pass
	}
	if p.needs == nil {
		p.measure(ctx)
		p.findExcess()
	}
	if p.excess[d] != "" && p.holdsPartialShare(d) {
		p.noteGap(pin, pull.NoSpace, p.whyFull(obj))
		return false
	}
	if p.Cache.HasSpace(obj, p.Cache.Policy.Layout.SizeOf(obj, index)) {
		return true
	}
	if _, searched := p.hasVictims[d]; !searched {
		p.hasVictims[d] = p.Cache.HasVictims(ctx, obj, evict.Arrival{Cause: p.cause(obj)})
	}
	if !p.hasVictims[d] {
		p.noteGap(pin, pull.NoSpace, p.whyFull(obj))
	}
	return p.hasVictims[d]
}

// cause decides whether obj may replace data in use. That would not complete pins that exceed the cache.
func (p *pass) cause(obj chunk.Object) evict.Cause {
	if p.excess[p.Cache.Disks.DirFor(obj.ID())] != "" {
		return evict.PartialReload
	}
	return evict.Reload
}

func (p *pass) whyFull(obj chunk.Object) string {
	if excess := p.excess[p.Cache.Disks.DirFor(obj.ID())]; excess != "" {
		return "the pins no longer fit: " + excess
	}
	return "the cache is full of pinned data and open files"
}

// findExcess applies the two limits for a new pin to the existing ones: that of the zone, and that of each directory.
func (p *pass) findExcess() {
	size := func(n int64) string { return humanize.IBytes(uint64(max(0, n))) }
	pinned, capacity := p.zoneBytes()
	p.excess = make(map[*disk.Dir]string)
	for d, need := range p.needs {
		switch room := p.emptyRoom(d).Free; {
		case pinned > capacity:
			p.excess[d] = fmt.Sprintf("they need %s, and the zone's nodes have %s", size(pinned), size(capacity))
		case need.Bytes > room.Bytes:
			p.excess[d] = fmt.Sprintf("they need %s of a cache that has %s", size(need.Bytes), size(room.Bytes))
		case need.Inodes > room.Inodes:
			p.excess[d] = fmt.Sprintf("they need %d inodes of a cache that has %d", need.Inodes, room.Inodes)
		}
	}
}

// zoneBytes returns what the pins need in this zone, and what its nodes can store.
func (r *Restorer) zoneBytes() (pinned, capacity int64) {
	policy := r.Cache.Policy
	capacity, owners := liveCapacity(policy.Layout.Table(), r.Members())
	return policy.Registry.SharedPinBytes(policy.Layout.Zone, owners), capacity
}

// liveCapacity returns the bytes that the live owners in a zone's table can store, and their number. Nodes that fail
// together leave the table one by one, and the pins must not seem to fit meanwhile.
func liveCapacity(table *ring.Table, members []member.Member) (bytes int64, owners int) {
	for _, m := range members {
		inRing := table.Member(m.ID)
		if inRing != nil && dataset.Alive(inRing) && !m.NoOwner && !m.Draining {
			bytes += m.CapacityBytes
			owners++
		}
	}
	return bytes, owners
}

// emptyRoom returns the room that d would have without any data.
func (r *Restorer) emptyRoom(d *disk.Dir) dataset.Room {
	if d == nil {
		return dataset.MemoryRoom(r.Cache.MemoryBytes, r.Cache.Policy.Layout.BlockBytes)
	}
	return dataset.Room{Free: d.Warmable(), Allocation: d.Allocation()}
}

// footprint returns the space that some chunks of obj take in their directory.
func (r *Restorer) footprint(obj chunk.Object, chunks []uint32) disk.Amount {
	layout := r.Cache.Policy.Layout
	return r.emptyRoom(r.Cache.Disks.DirFor(obj.ID())).Footprint(layout.Geometry, obj, layout.SizeOf(obj, chunks...))
}

// measure finds the space that all pinned data of this member takes in each directory, and the part that is cached.
func (p *pass) measure(ctx context.Context) {
	p.needs = make(map[*disk.Dir]disk.Amount)
	cachedBytes := make(map[*disk.Dir]int64)
	for _, pin := range p.manifests {
		_ = p.eachOwned(ctx, pin, func(obj chunk.Object, owned []uint32) error { // restore reports the error
			first := slices.IndexFunc(p.pins, func(other dataset.Pin) bool { return other.Dataset.Covers(obj) })
			if first >= 0 && p.pins[first].Manifest == pin.Manifest { // nested pins share their data
				d := p.Cache.Disks.DirFor(obj.ID())
				need := p.footprint(obj, owned)
				missing, _ := p.Cache.Missing(obj, owned) // all of them after an error
				p.needs[d] = p.needs[d].Plus(need)
				cachedBytes[d] += need.Bytes - p.footprint(obj, missing).Bytes
			}
			return nil
		})
	}
	p.held.set(cachedBytes)
}

// fetch loads a batch, and notes what remains missing. It returns errStopped unless only single objects failed.
func (p *pass) fetch(ctx context.Context, pin dataset.Pin, items []pull.Item) error {
	var stop error
	clear(p.hasVictims)
	p.findExcess() // a pass may take hours, during which the zone can shrink
	err := p.Pull.Reload(ctx, items, p.cause, func(progress pull.Progress) {
		p.RestoredBytes.Add(progress.FetchedBytes)
		for _, result := range progress.Results {
			reassigned := result.Reason == pull.NotCached
			if result.Reason == "" || reassigned {
				continue
			}
			if result.Reason == pull.NoSpace {
				result.Detail = p.whyFull(items[result.Item].Object)
			}
			p.noteGap(pin, result.Reason, result.Detail)
			p.refused = p.refused || isRefusal(result.Reason)
			if !result.Reason.Permanent() {
				stop = errStopped
			}
		}
	})
	return errors.Join(err, stop)
}
