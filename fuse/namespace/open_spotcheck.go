package namespace

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/fuse/dirlog"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// spotCheckFiles is the sample size of a spot check. A mount that opens fewer different files between two
	// checks makes none, because a check of each open is then cheaper.
	spotCheckFiles = 3
	// firstCheckOpens is the number of opens before the first check. It exceeds the number of small files in a model,
	// for which all nodes of a job share their HEAD requests.
	firstCheckOpens = 10
	// spotCheckRetry is the least time between two checks of a mount that needs one to use its grants.
	spotCheckRetry = time.Second
)

// A spotChecker asks the origin about a random sample of the files that were opened without asking it.
//
// A check that passes shows that the mount's credentials still work, so that it may go on using its grants. Opens
// start the checks, so an idle mount sends no request.
type spotChecker struct {
	src *source

	mu      sync.Mutex
	sample  []ref // a reservoir sample of the opens since the last check
	opens   int
	started time.Time // of the last check
	running bool
	needed  bool // an open has found no valid check

	identity chunk.Identity // that made the last successful check
	passed   time.Time      // the start of that check
}

// passedWithin reports whether a check by identity has succeeded, and began less than maxAge ago and
// after the last rejection of the credentials.
func (c *spotChecker) passedWithin(identity chunk.Identity, maxAge time.Duration) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if rejected := c.src.rejected.Load(); rejected != nil && !c.passed.After(*rejected) {
		c.passed = time.Time{}
	}
	c.needed = identity != c.identity || c.passed != c.started
	return identity == c.identity && remaining(c.passed, maxAge) > 0
}

// interval returns the time between two checks. That is two thirds of the time for which a check is valid, so a slow
// check still finishes in time. c.mu must be held.
func (c *spotChecker) interval() time.Duration {
	period := DefaultTTL
	if ttl := c.src.authTTL(); ttl > 0 {
		period = min(period, ttl)
	}
	if c.needed {
		period = min(period, spotCheckRetry)
	}
	return period * 2 / 3
}

// opened adds a file to the sample, and starts a check if one is due. It does not block.
func (c *spotChecker) opened(file ref) {
	if !c.src.acceptsGrant(file) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.opens++
	switch slot := rand.N(c.opens); {
	case slices.Contains(c.sample, file):
	case len(c.sample) < spotCheckFiles:
		c.sample = append(c.sample, file)
	case slot < spotCheckFiles:
		c.sample[slot] = file
	}
	if c.started.IsZero() && c.opens < firstCheckOpens {
		return
	}
	if c.running || len(c.sample) < spotCheckFiles || time.Since(c.started) < c.interval() || c.src.originDown() {
		return
	}
	sample := c.sample
	c.sample = nil
	c.opens = 0
	c.started = time.Now()
	c.running = true
	c.src.tasks.Go(func() { c.run(sample) })
}

// run checks a sample. The check passes if the origin allows a file and refuses none.
func (c *spotChecker) run(sample []ref) {
	ctx, cancel := c.src.withTimeout(c.src.tasks.ctx)
	defer cancel()
	identity := c.src.Identity()
	results := make([]error, len(sample))
	var requests sync.WaitGroup
	for i, file := range sample {
		requests.Go(func() {
			results[i] = dirlog.CatchFault(func() error { return c.check(ctx, file) })
		})
	}
	requests.Wait()
	sameIdentity := identity == c.src.Identity()

	c.mu.Lock()
	defer c.mu.Unlock()
	c.running = false
	switch {
	case slices.ContainsFunc(results, objstore.IsRefusal):
		c.passed = time.Time{}
	case slices.Contains(results, nil) && sameIdentity:
		c.identity = identity
		c.passed = c.started
		c.needed = false
	}
}

// check sends a HEAD request from this node. Another node might answer with its own token for the same identity.
func (c *spotChecker) check(ctx context.Context, file ref) error {
	s := c.src
	obj := s.object(file)
	if obj.ETag == "" { // the name was reclaimed
		return ErrStale
	}
	s.Stats.Heads.Add(1)
	q := s.query(0, time.Time{}, false)
	q.Direct = true
	_, _, err := s.Metadata.Head(ctx, q, obj.Key)
	s.reportDenial(ctx, file, err)
	return err
}
