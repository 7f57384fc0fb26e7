package dataset

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/peer/replicated"
)

// A Pin gives a dataset the highest retention priority. A dataset has a separate pin for the live
// bucket and for each snapshot. They share most data, so only the largest reserves capacity.
type Pin struct {
	Dataset  evict.Dataset
	Bytes    int64       // reserved capacity, including replicas
	Manifest ManifestRef // zero if the pin has none
	Snapshot string      // location and ID; empty for the live bucket
	Until    time.Time   // set by the registry
}

// A ManifestRef identifies the list of objects that a pin was created for.
type ManifestRef struct {
	Digest [sha256.Size]byte
	Size   int64 // bytes
}

type pinKey struct {
	Dataset  evict.Dataset
	Snapshot string
}

type pinValue struct {
	Bytes    int64
	Manifest ManifestRef
}

// A Replication makes members other than the owner retain a dataset as if they owned it.
type Replication struct {
	Dataset evict.Dataset
	// Replicas is the number of copies of each chunk. Zero means a full copy on each of Members.
	Replicas int
	// Members is a comma-separated list of member IDs. Empty means all members.
	Members string
}

type (
	pinEntry         = replicated.Entry[pinKey, pinValue]
	replicationEntry = replicated.Entry[Replication, struct{}]
)

// Pins returns the active pins, sorted by dataset and expiry. The caller must not modify them.
func (r *Registry) Pins() []Pin { return r.rules.Load().pins }

// PinnedUntil returns the latest expiry of the pins that contain ds, and whether there is one.
func (r *Registry) PinnedUntil(ds evict.Dataset) (until time.Time, ok bool) {
	for _, p := range r.Pins() {
		if p.Dataset.Contains(ds) && p.Until.After(until) {
			until, ok = p.Until, true
		}
	}
	return until, ok
}

// CheckPins returns an [*evict.PinError] if [Registry.Pin] would fail for lack of capacity.
func (r *Registry) CheckPins(pins []Pin, ttl time.Duration, capacityBytes int64) error {
	_, err := r.planPins(pins, ttl, capacityBytes)
	return err
}

// Pin creates or extends all of the pins for ttl, or none of them. It never shortens a pin, and it
// absorbs pins of subsets that expire no later. It returns an [*evict.PinError] if all pins
// together would exceed capacityBytes. Concurrent calls on different members can overcommit.
func (r *Registry) Pin(ctx context.Context, pins []Pin, ttl time.Duration, capacityBytes int64) error {
	r.pinMu.Lock()
	defer r.pinMu.Unlock()
	entries, err := r.planPins(pins, ttl, capacityBytes)
	if err != nil {
		return err
	}
	if r.pins.Set(entries...) != nil {
		return fmt.Errorf("the limit of %d pins is reached; remove some or pin larger prefixes", maxPins)
	}
	r.commit()
	r.pins.Flush(ctx, pinFlushTimeout)
	return nil
}

func (r *Registry) planPins(pins []Pin, ttl time.Duration, capacityBytes int64) (entries []pinEntry, err error) {
	now := time.Now()
	sizes := make(map[evict.Dataset]int64)
	for _, p := range pins {
		e := pinEntry{
			Key:     pinKey{p.Dataset, p.Snapshot},
			Value:   pinValue{p.Bytes, p.Manifest},
			Version: now.UnixNano(),
			TTL:     ttl,
		}
		if old := r.pins.Get(e.Key); old.Live(now) {
			e.TTL = max(ttl, old.Expires.Sub(now))
			if p.Manifest == (ManifestRef{}) {
				e.Value.Manifest = old.Value.Manifest
			}
		}
		if slices.ContainsFunc(r.Pins(), func(outer Pin) bool {
			return outer.Dataset != p.Dataset && outer.Dataset.Contains(p.Dataset) && outer.Until.After(now.Add(e.TTL))
		}) {
			e.Value.Bytes = 0 // the enclosing pin has reserved the capacity
		}
		sizes[p.Dataset] = e.Value.Bytes
		for _, other := range r.Pins() {
			if other.Dataset == p.Dataset && other.Snapshot != p.Snapshot {
				sizes[p.Dataset] = max(sizes[p.Dataset], other.Bytes)
			}
		}
		entries = append(entries, e)
	}
	_, absorbed, err := r.rules.Load().admin.Pin(sizes, capacityBytes, now.Add(ttl).UnixNano(), now.UnixNano())
	for _, ds := range absorbed {
		// A pin is replaced only by one that can serve the same versions during an outage.
		old := r.pins.Get(pinKey{Dataset: ds})
		if old.Live(now) && slices.ContainsFunc(pins, func(p Pin) bool {
			return p.Dataset.Contains(ds) && p.Snapshot == "" &&
				(p.Manifest != ManifestRef{} || old.Value.Manifest == ManifestRef{})
		}) {
			entries = append(entries, pinEntry{Key: old.Key, Version: now.UnixNano()})
		}
	}
	return entries, err
}

// Unpin removes one snapshot's pins of the datasets, or all their pins if snapshot is empty. It
// also removes the replication rules of the datasets and of anything inside those that are
// directories, except where a pin of the rule's dataset remains.
func (r *Registry) Unpin(ctx context.Context, datasets []evict.Dataset, snapshot string) {
	version := time.Now().UnixNano()
	stillPinned := make(map[evict.Dataset]bool)
	// Set fails only for a key that is absent, which needs no tombstone.
	for _, p := range r.Pins() {
		if slices.Contains(datasets, p.Dataset) && (snapshot == "" || p.Snapshot == snapshot) {
			_ = r.pins.Set(pinEntry{Key: pinKey{p.Dataset, p.Snapshot}, Version: version})
		} else {
			stillPinned[p.Dataset] = true
		}
	}
	for _, ds := range datasets {
		_ = r.pins.Set(pinEntry{Key: pinKey{ds, snapshot}, Version: version}) // the pin may still be in transit
		for _, rule := range r.rules.Load().replications {
			if !stillPinned[rule.Dataset] && (rule.Dataset == ds || ds.IsDir() && ds.Contains(rule.Dataset)) {
				_ = r.replications.Set(replicationEntry{Key: rule, Version: version})
			}
		}
	}
	r.commit()
	r.pins.Flush(ctx, pinFlushTimeout)
	r.replications.Flush(ctx, pinFlushTimeout)
}

// Replicate keeps the rules in effect for at least ttl. It fails if the cluster's table of rules is
// full.
func (r *Registry) Replicate(ctx context.Context, rules []Replication, ttl time.Duration) error {
	var entries []replicationEntry
	for _, rule := range rules {
		if time.Until(r.replications.Get(rule).Expires) < ttl {
			entries = append(entries, replicationEntry{Key: rule, Version: time.Now().UnixNano(), TTL: ttl})
		}
	}
	if r.replications.Set(entries...) != nil {
		return fmt.Errorf("the limit of %d replicated datasets is reached; evict some or warm larger prefixes",
			maxReplications)
	}
	r.commit()
	r.replications.Flush(ctx, pinFlushTimeout)
	return nil
}
