package peer

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// fromCachedCopies requests the blocks from replicas, from readers that downloaded them, and from earlier owners. All
// may answer only from their caches. It returns the error miss if some blocks are still missing.
//
// It asks them one by one. Only an owner whose readers are waiting for a striped file asks the rest at once after the
// first miss. In a new cluster, a dozen round trips over full links would otherwise delay all nodes of a broadcast.
func (f *fetch) fromCachedCopies(ctx context.Context, miss error) error {
	ids := f.possibleHolders()
	mayRace := f.p.isStriped(f.req.Object, f.req.ID) && !f.req.OnlyIfCached && f.req.Priority <= chunk.Readahead
	for len(ids) > 0 && !f.expired() {
		m, ok := f.p.acquire(ids[0])
		ids = ids[1:]
		if !ok {
			continue
		}
		err := f.request(ctx, cacheOf(m))
		if mayRace && err != nil && !isLocal(ctx, err) {
			mayRace = false
			ids, err = f.raceHolders(ctx, ids)
		}
		if err == nil && !f.req.OnlyIfCached {
			f.p.stats.EarlierOwnerHits.Add(1)
		}
		if err == nil || isLocal(ctx, err) {
			return err
		}
	}
	return miss
}

func cacheOf(m Member) source { return source{Member: m, level: chunk.LevelOwner, onlyIfCached: true} }

// possibleHolders returns the available members that may have the blocks, the most likely first.
func (f *fetch) possibleHolders() (holders []string) {
	skipped := slices.Concat(f.failed, f.p.knownToLack(f.req.ID), []string{f.p.cfg.Self, f.req.From})
	if f.role == roleActingOwner {
		skipped = append(skipped, f.ringOwner()) // a stand-in must not ask the owner that it replaces
	}
	ids := f.replicas()
	if requesterAsksThem := f.req.Unshared && f.role != roleReader; !requesterAsksThem {
		ids = slices.Concat(ids, f.p.downloaders.of(f.p.chunkOf(f.req)))
	}
	if f.req.OnlyIfCached && len(f.owners) > 0 {
		ids = slices.Concat(f.owners[:1], ids)
	}
	limit := len(ids) + maxEarlierOwners
	key := f.p.cfg.Ring.KeyOfBlocks(f.req.Object, f.req.ID, f.req.Span)
	for _, id := range slices.Concat(ids, f.p.cfg.Ring.EarlierOwners(key, nil)) {
		if len(holders) == limit {
			break
		}
		if _, ok := f.p.acquire(id); ok && !slices.Contains(skipped, id) && f.p.slowOwner(id, f.req) == nil {
			holders = append(holders, id)
			skipped = append(skipped, id)
		}
	}
	return holders
}

func (f *fetch) replicas() []string {
	if f.p.holders == nil {
		return nil
	}
	return f.p.holders(f.req)
}

var errLostRace = errors.New("another member is sending the blocks")

// raceHolders asks several members at once for the missing blocks, and receives them from the first that sends one. It
// returns the result of that request, or [chunk.ErrNotCached] if there was none, and the others that had blocks.
func (f *fetch) raceHolders(ctx context.Context, ids []string) (others []string, err error) {
	var winner atomic.Pointer[fetch]
	rivals := make([]fetch, len(ids))
	errs := make([]error, len(ids))
	var requests sync.WaitGroup
	for i, id := range ids {
		m, ok := f.p.acquire(id)
		if !ok {
			continue
		}
		rival := &rivals[i]
		*rival = *f
		rival.have = slices.Clone(f.have)
		rival.deliver = func(b chunk.Block) error {
			winner.CompareAndSwap(nil, rival)
			if winner.Load() != rival {
				return errLostRace
			}
			return f.deliver(b)
		}
		requests.Go(func() { errs[i] = rival.request(ctx, cacheOf(m)) })
	}
	requests.Wait()
	err = cmp.Or(ctx.Err(), chunk.ErrNotCached)
	for i, id := range ids {
		switch {
		case &rivals[i] == winner.Load():
			f.have = rivals[i].have
			f.lastBlock = rivals[i].lastBlock
			err = errs[i]
		case errors.Is(errs[i], errLostRace):
			others = append(others, id)
		}
	}
	return others, err
}
