package origin

import (
	"context"
	"errors"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// fallbackTime is how long FailFast lets an operation look for expired metadata in an outage. That may
// involve fetching a manifest from a peer, but not the origin.
const fallbackTime = 2 * time.Second

// ErrUnreachable reports that the origin gives no answers: its name does not resolve, it does not respond, or only a
// proxy responds.
var ErrUnreachable = errors.New("cannot reach the origin")

// FailFast runs op, which accesses b, for a user who is waiting at a prompt. Requests normally retry a failing origin
// for Config.Timeout. FailFast instead cancels op once the origin is down, and returns the cause of the outage. It
// keeps waiting if the origin is only slow or throttling. If op fails for another reason, FailFast returns its error.
func (p *Pool) FailFast(ctx context.Context, b objstore.Bucket, op func(context.Context) error) (err error) {
	state := p.health.State(b)
	stillDown := func(ctx context.Context) bool {
		return backoff.Sleep(ctx, fallbackTime) == nil && objstore.IsDown(state)
	}
	gaveUp := objstore.UntilOutage(ctx, state, stillDown, func(ctx context.Context) { err = op(ctx) })
	if err == nil || (!gaveUp && !isFailure(err)) {
		return err
	}
	if errors.Is(err, objstore.ErrNoVerdict) {
		return err
	}
	cause := p.health.diagnosis(b)
	switch {
	case cause != nil:
		return cause
	case gaveUp: // the outage has just ended
		return op(ctx)
	}
	return err
}

// ProbeTarget returns the identity and the key for the HEAD request that checks whether b is up. The key need not exist
// or be readable, because a 404 or 403 also shows that the origin is up.
//
// In the private scope, the request uses the node's credentials. Every fetch into that scope needs them, so a failure
// to obtain them counts as an outage. In a shared scope, the request is anonymous, so that a tenant's bad credentials
// cannot cause a false outage.
func ProbeTarget(b objstore.Bucket) (chunk.Access, string) {
	key := ".shardwell-probe"
	if b.Traits().Commits {
		key = objstore.CommitKey // other keys are answered from memory
	}
	if b.IsShared() {
		return chunk.Access{Identity: chunk.Anonymous}, key
	}
	return chunk.Access{Identity: chunk.NodeIdentity}, key
}

// probe sends one request for the target of b, without limits or retries.
func (p *Pool) probe(ctx context.Context, b objstore.Bucket) error {
	access, key := ProbeTarget(b)
	store, err := p.newStore(b, access)
	if err != nil && b.IsShared() {
		store, err = p.unsignedStore(b)
	}
	if err != nil {
		return err
	}
	store = objstore.NewCount(store, &p.stats)
	_, err = store.Head(ctx, key)
	if !b.IsS3() || !isUnavailable(err) {
		return err
	}
	// Only a response body tells S3's SlowDown from the 503 of a load balancer without backends.
	body, err := store.Get(ctx, key, "probe", 0, 1)
	if err != nil {
		return err
	}
	return body.Close()
}

// unsignedStore returns a store without credentials for a shared scope that only tenants have
// registered. It uses the connections of one of them.
func (p *Pool) unsignedStore(b objstore.Bucket) (objstore.Store, error) {
	var id chunk.Identity
	p.mu.Lock()
	for key, c := range p.clients {
		if key.endpoint == objstore.Endpoint(b.Origin) && b == b.SharedWith(c.group) {
			id = key.identity
			break
		}
	}
	p.mu.Unlock()
	if isCloud(b) {
		return p.unsignedCloudStore(b, id)
	}
	store, err := p.s3Store(b, id)
	if err != nil {
		return nil, err
	}
	return store.Unsigned()
}
