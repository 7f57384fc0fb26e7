package warm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// evictBothCopies calls evictListed, which evicts what the nodes' credentials can list. Then it evicts the tenants'
// copy of the selected directories, which it finds by scanning the caches, even if the listing has failed.
func (p *adminPass) evictBothCopies(
	ctx context.Context, evictListed func(onMissing func(*Missing)) error, onMissing func(*Missing),
) error {
	names := p.possibleDirs()
	if len(names) == 0 {
		return evictListed(onMissing)
	}
	dirs := protoconv.Slice(names, sourceName.dir)
	p.spared = p.exemptionsIn(dirs, p.registry.Reservations())
	var denied []*Missing
	listErr := evictListed(func(m *Missing) {
		uri := strings.TrimSuffix(m.Uri, "/") + "/"
		isNamed := func(dir evict.Dataset) bool { return dataset.URI(dir) == uri }
		if pull.Reason(m.Reason) == pull.Forbidden && slices.ContainsFunc(dirs, isNamed) {
			denied = append(denied, m)
		} else {
			onMissing(m)
		}
	})
	if ctx.Err() != nil || errors.As(listErr, new(*config.Error)) {
		return listErr
	}
	dirs, commitErr := p.atCommits(ctx, p.withoutObjects(names))
	c := &clearing{adminPass: p, onMissing: onMissing, seeksNodeCopy: len(denied) > 0}
	c.run(ctx, dirs)
	// A denied listing has left the nodes' copy and its pins as they were. That is a failure unless there are none.
	isSelected := func(pin dataset.Pin) bool { return overlapsAny(pin.Dataset, dirs) }
	if c.mayHaveNodeCopy || slices.ContainsFunc(p.existingPins(), isSelected) {
		for _, m := range denied {
			onMissing(m)
		}
	}
	err := cmp.Or(listErr, commitErr)
	if err != nil && p.status.TenantBytes > 0 {
		return fmt.Errorf("released %.1f MiB of the tenants' copy, but the rest has failed: %w",
			float64(p.status.TenantBytes)/mebibyte, err)
	}
	return err
}

// possibleDirs returns the names in the sources that may be directories with a tenants' copy. Like the resolver, it
// considers only a limited number of those that lack a trailing slash.
func (p *inventory) possibleDirs() (names []sourceName) {
	if p.target.Snapshot != "" {
		return nil
	}
	probes := 0
	for name := range p.sourceNames() {
		if name.isPattern || !bucketOf(name.Dataset).Shared().IsShared() {
			continue
		}
		if !name.IsDir() {
			probes++
		}
		if name.IsDir() || probes <= maxDirProbes {
			names = append(names, name)
		}
	}
	return names
}

// withoutObjects returns the directories of the names that the listing has not found to be objects. The tenants' copy
// of an object stays, so it adds the object's mounts to the status.
func (p *adminPass) withoutObjects(names []sourceName) (dirs []evict.Dataset) {
	inAnyCommit := func(ds evict.Dataset) evict.Dataset {
		ds.Bucket = chunk.ContentBucket(ds.Origin, ds.Bucket)
		return ds
	}
	isObject := make(map[evict.Dataset]bool, len(names))
	for _, name := range names {
		isObject[inAnyCommit(name.Dataset)] = false
	}
	for _, obj := range cmp.Or(p.objects, new(objectList)).all() {
		key := inAnyCommit(objectDataset(obj))
		if _, isNamed := isObject[key]; isNamed {
			isObject[key] = true
		}
	}
	mounts := p.registry.Mounts()
	for _, name := range names {
		if isObject[inAnyCommit(name.Dataset)] {
			p.status.TenantMounts = addTenantMounts(p.status.TenantMounts, mounts, name)
		} else {
			dirs = append(dirs, name.dir())
		}
	}
	return dirs
}

// atCommits replaces the branches and tags in dirs with commits. It omits those that the nodes cannot resolve, and
// returns the first such error.
func (p *inventory) atCommits(ctx context.Context, dirs []evict.Dataset) (resolved []evict.Dataset, failure error) {
	r := newResolver(p.cfg, nil, nil)
	maps.Copy(r.commits, p.commits)
	for _, dir := range dirs {
		if b := bucketOf(dir); b.Traits().Commits && !objstore.IsCommit(b) {
			commit, err := r.commitOf(ctx, b)
			if err != nil {
				failure = cmp.Or(failure, err)
				continue
			}
			dir.Bucket = commit.Name
		}
		resolved = append(resolved, dir)
	}
	return resolved, failure
}

// A clearing evicts the tenants' copy of some directories. Each member lists its cache, and the objects go back to it
// in batches, so the memory that a clearing takes does not grow with their number.
type clearing struct {
	*adminPass
	seeksNodeCopy bool // the members also list the nodes' copy, to set mayHaveNodeCopy

	mu              sync.Mutex // guards the status and the fields below
	onMissing       func(*Missing)
	mayHaveNodeCopy bool // a member has some of it, or has failed to list its cache
}

// run clears dirs, which are in the nodes' scope. It adds the result to the status, and reports each member that fails.
func (c *clearing) run(ctx context.Context, dirs []evict.Dataset) {
	if len(dirs) == 0 {
		return
	}
	rules := slices.Clone(c.registry.Reservations())
	for _, pin := range c.registry.Pins() {
		rules = append(rules, pin.Rule)
	}
	for _, m := range c.registry.Mounts() {
		if m.Snapshot != "" { // the cache may have the last copy of an overwritten version
			rules = append(rules, m)
		}
	}
	spared := c.exemptionsIn(dirs, rules)
	listing := pull.Listing{Datasets: protoconv.Slice(dirs, inTenantScope), AllScopes: true}
	if c.seeksNodeCopy {
		listing.Datasets = append(listing.Datasets, dirs...)
	}
	listing.Datasets = outermost(listing.Datasets)
	c.names = memberNames(c.members())
	ids := c.selected()
	var members sync.WaitGroup
	for _, id := range ids {
		members.Go(func() { c.clearMember(ctx, id, listing, spared, batchObjects(len(ids))) })
	}
	members.Wait()
	c.status.CachedBytes += c.status.TenantBytes
}

func (c *clearing) clearMember(ctx context.Context, id string, listing pull.Listing, spared *exemptions, size int) {
	var batch []pull.Item
	err := c.cfg.Pull.List(ctx, id, listing, func(obj chunk.Object) {
		if c.keeps(obj, spared) {
			return
		}
		batch = append(batch, pull.Item{Object: obj})
		if len(batch) == size {
			c.evict(ctx, id, batch)
			batch = nil
		}
	})
	c.evict(ctx, id, batch)
	if err == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mayHaveNodeCopy = true
	c.onMissing(&Missing{
		Uri: dataset.URI(listing.Datasets[0]), Node: c.names.of(id), Reason: string(pull.NodeLost),
		Detail: "cannot search for the tenants' copy: " + pull.DetailFor(err),
	})
}

// keeps reports whether a listed object stays, and records why.
func (c *clearing) keeps(obj chunk.Object, spared *exemptions) bool {
	isNodeCopy := !objstore.BucketOf(obj).IsShared()
	note := spared.noteFor(obj)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mayHaveNodeCopy = c.mayHaveNodeCopy || isNodeCopy
	if note != "" {
		c.status.Kept = addNote(c.status.Kept, note)
	}
	return isNodeCopy || note != ""
}

// evict has a member remove the items, and reports those that remain.
func (c *clearing) evict(ctx context.Context, id string, items []pull.Item) {
	if len(items) == 0 {
		return
	}
	c.cfg.Pull.Send(ctx, id, pull.Request{Op: pull.Evict, Items: items}, func(progress pull.Progress) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.status.TenantBytes += progress.CachedBytes
		for _, r := range progress.Results {
			if r.Reason != "" {
				uri := items[r.Item].Object.URI()
				c.onMissing(&Missing{Uri: uri, Node: c.names.of(id), Reason: string(r.Reason), Detail: r.Detail})
			}
		}
	})
}
