package warm

import (
	"context"
	"fmt"
	"slices"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
)

// A pinOwner holds the rules of the one for whom a pass acts: the administrator ([adminPass]), or a user or team
// ([dirPass]). The steps of each action are the same for both, and are in this file.
type pinOwner interface {
	// plan reports or returns why a load of all the shares would be refused. It changes nothing.
	plan(ctx context.Context, all assignment) error
	// admit fails if the load is refused. Otherwise it returns the shares to fetch, and whether they may need the space
	// of deleted files.
	admit(ctx context.Context, all assignment) (todo assignment, isTight bool, _ error)
	// hold stores the pins, and protects the data in other ways until end is called.
	hold(ctx context.Context) (end func(), _ error)
	// describePins adds the pins on the selection to the status.
	describePins()
	// releasePins removes the owner's pins on the selection.
	releasePins(ctx context.Context, action Action)
	// spare sets pass.spared, or shortens the listing, so that an eviction leaves what others need.
	spare(ctx context.Context) error
	// releaseDeleted evicts the cached files that the datasets no longer have, and returns their size. renewed has the
	// datasets whose pins the pass replaces.
	releaseDeleted(ctx context.Context, datasets, renewed []evict.Dataset) (int64, error)
}

// perform carries out an action on the listing that fetches nothing.
func (p *pass) perform(ctx context.Context, owner pinOwner, action Action, onFailure func(outcome)) error {
	all, err := p.assign()
	if err != nil {
		return err
	}
	p.track(all)
	switch action {
	case DryRun:
		return owner.plan(ctx, all)
	case Check:
		owner.describePins()
		_, err := p.verify(ctx, func(o outcome) bool {
			onFailure(o)
			return false
		})
		return err
	case Unpin:
		owner.releasePins(ctx, action)
		return nil
	case Evict:
		return p.evict(ctx, owner, onFailure)
	}
	return &config.Error{What: fmt.Sprintf("unknown action %q", action)}
}

// evict removes the owner's pins on the selection, and then the data that nobody else needs.
func (p *pass) evict(ctx context.Context, owner pinOwner, onFailure func(outcome)) error {
	listing := p.objects
	owner.releasePins(ctx, Evict)
	if err := owner.spare(ctx); err != nil {
		return err
	}
	p.excludeSpared()
	if err := p.survey(ctx, p.removal(), p.assignEverywhere(), onFailure); err != nil {
		return err
	}
	p.objects = listing
	dirs := outermost(slices.Concat(p.dirs, p.emptyDirs))
	if len(dirs) == 0 {
		return nil
	}
	released, err := owner.releaseDeleted(ctx, dirs, nil)
	if err != nil {
		return fmt.Errorf("evict deleted files: %w", err)
	}
	p.status.CachedBytes += released
	return ctx.Err()
}

// retainAndLoad protects the listing from eviction, loads it and returns the parts that are missing. A refusal leaves
// earlier pins as they were. sweeps says that the pins may cover files that have been deleted.
func (p *pass) retainAndLoad(ctx context.Context, owner pinOwner, sweeps bool) (missing []outcome, _ error) {
	all, err := p.assign()
	if err != nil {
		return nil, err
	}
	p.track(all)
	todo, isTight, err := owner.admit(ctx, all)
	if err != nil {
		return nil, err
	}
	end, err := owner.hold(ctx)
	if err != nil {
		return nil, err
	}
	defer end()
	p.status.Phase = PhaseWarming
	p.publish(p.status)
	// A sweep scans every cache, so it goes first only if the new files need the space.
	if sweeps && isTight {
		p.sweepPins(ctx, owner)
	} else if sweeps {
		defer p.sweepPins(ctx, owner)
	}
	if len(todo) == 0 {
		return nil, ctx.Err()
	}
	return p.load(ctx, todo)
}

// sweepPins evicts the deleted files that the pins would keep. After a failure, they stay until the next renewal.
func (p *pass) sweepPins(ctx context.Context, owner pinOwner) {
	if ctx.Err() != nil {
		return
	}
	err := p.registry.CatchUp(ctx)
	if err == nil {
		_, err = owner.releaseDeleted(ctx, p.datasets, p.datasets)
	}
	if err != nil {
		p.cfg.Logger.Warn("deleted files may stay pinned", "target", p.target.Name, "error", err)
	}
}
