package warm

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/manifest"
)

// suspectBytes covers the entries of one suspect in the sets and the assignment of a sweep, apart from its key.
const suspectBytes = 96

// A sweep evicts the versions that the origin no longer has. A pin covers a whole prefix, so it would otherwise keep
// every file that has ever been there.
type sweep struct {
	inventory                 // its objects are the suspects: cached versions that the latest listing lacks
	held      assignment      // the suspects of each member
	unneeded  map[uint64]bool // the fingerprints of the suspects that nothing has spared yet
	current   []uint64        // the sorted fingerprints of the latest listing
	failed    bool            // some suspect was open, or its holder failed
}

func fingerprint(obj chunk.Object) uint64 {
	id := obj.ID()
	return binary.LittleEndian.Uint64(id[:])
}

// newSweep returns a sweep of the datasets that has no suspects yet. It omits Hub commits, which never change.
func newSweep(p *inventory, datasets []evict.Dataset, listing *objectList) *sweep {
	s := &sweep{inventory: *p, held: make(assignment), unneeded: make(map[uint64]bool)}
	s.objects = new(objectList)
	s.datasets = slices.DeleteFunc(slices.Clone(datasets),
		func(ds evict.Dataset) bool { return bucketOf(ds).Traits().Commits })
	s.current = make([]uint64, listing.len())
	for i, obj := range listing.all() {
		s.current[i] = fingerprint(obj)
	}
	slices.Sort(s.current)
	return s
}

func bucketOf(ds evict.Dataset) objstore.Bucket {
	return objstore.Bucket{Origin: ds.Origin, Name: ds.Bucket}
}

// suspect adds obj to the suspects, unless it is listed, spared or in a mounted snapshot. It reports whether it did.
func (s *sweep) suspect(obj chunk.Object) bool {
	id := fingerprint(obj)
	if _, ok := slices.BinarySearch(s.current, id); ok || s.registry.InMountedSnapshot(obj) || s.spared.has(obj) {
		return false
	}
	s.objects.add(obj, time.Time{}, "")
	s.unneeded[id] = true
	return true
}

// sweepCaches sweeps datasets, and returns the bytes that it has released. It asks the members what they have, because
// a manifest lacks the files that came and went between two renewals. renewed has the pins that the caller replaces.
func (p *pass) sweepCaches(ctx context.Context, datasets, renewed []evict.Dataset) (released int64, err error) {
	if p.snapshot != "" {
		return 0, nil
	}
	for {
		group := p.cfg.Budget.Open(cmp.Or(p.target.Tenant, budget.Admin))
		s := newSweep(p.inventory, datasets, p.objects)
		complete := s.findSuspects(ctx, group.Account(budget.Memory), len(renewed) > 0)
		var bytes int64
		err := s.spareExisting(ctx)
		if err == nil {
			bytes, err = s.evict(ctx, renewed)
		}
		group.Close()
		released += bytes
		advanced := bytes > 0 && !s.failed && !p.dryRun // otherwise another round might find the same suspects
		if err != nil || complete || !advanced {
			return released, err
		}
	}
}

// evictDeleted sweeps the versions in the previous listing. A tenant must not be able to make every member scan its
// whole cache.
func (p *tenantPass) evictDeleted(ctx context.Context, previous *objectList) (err error) {
	s := newSweep(p.inventory, []evict.Dataset{p.dir}, p.listing)
	for _, obj := range previous.all() {
		if slices.ContainsFunc(s.datasets, func(ds evict.Dataset) bool { return ds.Covers(obj) }) {
			s.suspect(obj)
		}
	}
	s.held, err = s.assign()
	if err == nil {
		_, err = s.evict(ctx, nil)
	}
	return err
}

// findSuspects has the members list their caches. It reports whether all suspects have fit in memory. A member that
// fails is left to the next sweep.
func (s *sweep) findSuspects(ctx context.Context, memory *budget.Account, ownedOnly bool) (complete bool) {
	if len(s.datasets) == 0 {
		return true
	}
	complete = true
	var mu sync.Mutex
	var members sync.WaitGroup
	for _, id := range s.selected() {
		members.Go(func() {
			listing := pull.Listing{Datasets: s.datasets, OwnedOnly: ownedOnly}
			err := s.cfg.Pull.List(ctx, id, listing, func(obj chunk.Object) {
				mu.Lock()
				defer mu.Unlock()
				if complete && s.suspect(obj) {
					s.held.add(id, part{uint32(s.objects.len() - 1), wholeObject}, obj.Size)
					complete = memory.Charge(int64(suspectBytes + 2*(2*len(obj.Key)+len(obj.ETag))))
				}
			})
			if err != nil && ctx.Err() == nil {
				s.cfg.Logger.Warn("cannot search a member for deleted files", "member", s.names.of(id), "error", err)
			}
		})
	}
	members.Wait()
	return complete
}

// spareExisting lists the suspects at the origin, and spares those that it finds. They are newer than the first
// listing, or share a prefix with the selected files.
func (s *sweep) spareExisting(ctx context.Context) error {
	keys := make(map[string]bool)
	for _, obj := range s.objects.all() {
		keys[obj.Key] = true
	}
	var failure error
	r := newResolver(s.cfg, nil, func(m *Missing) { failure = errorFor(m) })
	// A few selected files can share their prefix with a billion others.
	pagesLeft := maxWastedPages + len(s.current) + len(keys)
	more := func() bool {
		pagesLeft--
		if pagesLeft < 0 {
			failure = errors.New("too many other files share their prefix")
		}
		return failure == nil
	}
	for _, ds := range s.suspectDirs() {
		req := objstore.ListRequest{Prefix: ds.Prefix}
		if err := r.scan(ctx, bucketOf(ds), req, func(key string) bool { return keys[key] }, more); err != nil {
			return err
		}
	}
	for _, obj := range r.objects.all() {
		delete(s.unneeded, fingerprint(obj))
	}
	return failure
}

// suspectDirs returns a few disjoint directories that contain all suspects.
func (s *sweep) suspectDirs() []evict.Dataset {
	dirs := cover(s.objects, nil)
	for i, ds := range dirs {
		dirs[i].Prefix = ds.Prefix[:strings.LastIndexByte(ds.Prefix, '/')+1]
	}
	return outermost(dirs)
}

// sparePinned spares the versions that a pin's snapshot or manifest lists.
func (s *sweep) sparePinned(ctx context.Context, pin dataset.Pin) error {
	var entries manifest.Entries
	switch {
	case pin.Manifest != dataset.ManifestRef{}:
		reader, err := s.cfg.OpenManifest(ctx, pin.Manifest)
		if err != nil {
			return err
		}
		entries = reader.All(ctx)
	case pin.Snapshot != "":
		snap, err := s.cfg.OpenSnapshot(ctx, pin.Snapshot)
		if err != nil {
			return err
		}
		defer snap.Close()
		entries = snap.Reader.All(ctx)
	default:
		return nil
	}
	for info, err := range entries {
		if err != nil {
			return err
		}
		if obj := bucketOf(pin.Dataset).Object(info); pin.Dataset.Covers(obj) {
			delete(s.unneeded, fingerprint(obj))
		}
	}
	return nil
}

// evict removes the suspects that no pin needs, and returns their size. It ignores the pins of the renewed datasets.
func (s *sweep) evict(ctx context.Context, renewed []evict.Dataset) (released int64, err error) {
	for _, pin := range s.existingPins() {
		replaced := pin.Snapshot == "" && slices.Contains(renewed, pin.Dataset)
		overlaps := func(ds evict.Dataset) bool { return ds.Contains(pin.Dataset) || pin.Dataset.Contains(ds) }
		if replaced || len(s.unneeded) == 0 || !slices.ContainsFunc(s.datasets, overlaps) {
			continue
		}
		if err := s.sparePinned(ctx, pin); err != nil {
			return 0, fmt.Errorf("check which objects the pin of %s needs: %w", dataset.URI(pin.Dataset), err)
		}
	}
	spared := func(p part) bool { return !s.unneeded[fingerprint(s.objects.at(int(p.object)))] }
	for id, held := range s.held {
		s.held[id] = share{parts: slices.DeleteFunc(slices.Clone(held.parts), spared)}
	}
	d := dispatcher{
		inventory: &s.inventory,
		request:   pull.Request{Op: s.removal()},
		onBytes:   func(_ string, removed, _ int64) { released += removed },
		onFailure: func(outcome) { s.failed = true },
	}
	err = d.run(ctx, s.held)
	return released, err
}
