package grant

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

const (
	// usesPerCheck is the mean number of grant uses per random check. The checks cost 0.1% as much as uncached reads.
	usesPerCheck = 1000
	// maxUsesDuringCheck limits what a tenant gains by delaying a check. It allows 20,000 opens a second on one node
	// while the origin answers within 100 ms.
	maxUsesDuringCheck = 2000
	// A check that gets no answer is repeated after a delay that grows from minRetryDelay to maxRetryDelay.
	minRetryDelay = time.Second
	maxRetryDelay = time.Minute
)

// Use reports whether identity has a grant for obj, and counts one use of the grant. Call Use instead of [Service.Has]
// when deciding whether obj may be opened. This node must have the identity's credentials.
//
// Use verifies a random one in 1,000 uses with the origin. This check runs in the background, and continues after ctx
// is done or the mount ends. If the check fails, all members drop the identity's grants for the bucket. While a check
// is running, this node allows the identity at most 2,000 more uses in that bucket.
func (s *Service) Use(ctx context.Context, identity chunk.Identity, obj chunk.Object) bool {
	start := time.Now()
	granted, found := s.findGranted(ctx, identity, obj)
	who := scope{objstore.BucketOf(obj).Shared(), identity}
	if !found || !s.checks.countUse(who) {
		return false
	}
	if rand.N(usesPerCheck) != 0 {
		return true
	}
	// The store keeps the credentials after the mount has ended.
	store, err := s.cfg.Origins.Open(ctx, objstore.BucketOf(obj), chunk.Access{Identity: identity})
	if err != nil {
		return false
	}
	s.checks.start(who, func(ctx context.Context) {
		err := askUntilAnswered(ctx, store, granted)
		// Any error revokes, even for a deleted object. Otherwise a tenant could spend its checks on such objects.
		if err != nil && ctx.Err() == nil && !s.table.revokedSince(who, start) {
			s.revoke(ctx, identity, granted)
		}
	})
	return true
}

// checkNow asks the origin again about obj, for which identity has a grant. A denial revokes the identity's grants.
func (s *Service) checkNow(ctx context.Context, identity chunk.Identity, obj chunk.Object) {
	asking, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	store, err := s.cfg.Origins.Open(asking, objstore.BucketOf(obj), chunk.Access{Identity: identity})
	if err == nil && errors.Is(ask(asking, store, obj), objstore.ErrPermission) {
		s.revokeIfGranted(ctx, identity, obj)
	}
}

// askUntilAnswered repeats ask until the origin gives a definite answer, or ctx is done.
func askUntilAnswered(ctx context.Context, store objstore.Store, obj chunk.Object) error {
	for failures := 0; ; failures++ {
		err := ask(ctx, store, obj)
		unanswered := !objstore.IsPermanent(err) || errors.Is(err, objstore.ErrNoVerdict) ||
			errors.Is(err, context.DeadlineExceeded)
		delay := backoff.Exponential(minRetryDelay, maxRetryDelay, failures)
		if err == nil || !unanswered || backoff.Sleep(ctx, delay) != nil {
			return err
		}
	}
}

// ask sends a request that needs the same permission as the one that created the grant for obj.
func ask(ctx context.Context, store objstore.Store, obj chunk.Object) error {
	if obj == withoutID(obj) {
		_, err := store.Head(ctx, obj.Key)
		return err
	}
	body, err := store.Get(objstore.WithSize(ctx, obj.Size), obj.Key, obj.ETag, 0, 1)
	if err != nil {
		return err
	}
	return body.Close()
}

// checks runs the random checks of a node. None is ever dropped; maxUsesDuringCheck limits their number.
type checks struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup

	mu      sync.Mutex
	pending map[scope]*pendingChecks // has no empty values
}

// pendingChecks describes the running checks of one scope.
type pendingChecks struct {
	uses    int   // counts the uses for as long as at least one check is running
	startAt []int // the value of uses at the start of each, oldest first
}

func newChecks() *checks {
	c := &checks{pending: make(map[scope]*pendingChecks)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// countUse counts a use of a grant. It returns false if a check must end first.
func (c *checks) countUse(s scope) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.pending[s]
	if p == nil {
		return true
	}
	if p.uses-p.startAt[0] >= maxUsesDuringCheck {
		return false
	}
	p.uses++
	return true
}

// start runs check in the background, unless stop has been called.
func (c *checks) start(s scope, check func(context.Context)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return
	}
	p := c.pending[s]
	if p == nil {
		p = new(pendingChecks)
		c.pending[s] = p
	}
	startAt := p.uses
	p.startAt = append(p.startAt, startAt)
	c.running.Go(func() {
		check(c.ctx)
		c.mu.Lock()
		defer c.mu.Unlock()
		i := slices.Index(p.startAt, startAt)
		p.startAt = slices.Delete(p.startAt, i, i+1)
		if len(p.startAt) == 0 {
			delete(c.pending, s)
		}
	})
}

// stop cancels the checks and waits for them.
func (c *checks) stop() {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.running.Wait()
}
