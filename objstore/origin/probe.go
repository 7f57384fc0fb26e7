package origin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf"
	"github.com/shardwell/shardwell/objstore/s3"
)

// Together these bound how long an interactive command waits for a failing origin.
const (
	interactiveTimeout = 3 * time.Second // before the origin is probed directly
	probeTimeout       = 7 * time.Second
)

// ErrUnreachable reports that the origin cannot be contacted: its name does not resolve, it does
// not respond, or its certificate is not trusted.
var ErrUnreachable = errors.New("cannot reach the origin")

// FailFast runs op, a metadata request about prefix, for a user who is waiting at a prompt. Reads
// retry a failing origin for Config.Timeout. FailFast instead cancels op after a few seconds, lists
// prefix directly as id to find the cause, and runs op once more if the origin responds.
func (p *Pool) FailFast(ctx context.Context, b objstore.Bucket, id chunk.Identity, prefix string, op func(context.Context) error) error {
	first, cancel := context.WithTimeout(ctx, min(interactiveTimeout, p.cfg.Timeout))
	defer cancel()
	if err := op(first); err == nil || ctx.Err() != nil || conclusive(first, err) {
		return err
	}
	second, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	store, err := p.newStore(b, chunk.Access{Identity: id})
	if err != nil {
		return err
	}
	switch err := p.probeStore(second, store, prefix); {
	case err == nil, errors.Is(err, objstore.ErrPermission): // op may not need list permission
	case errors.Is(err, s3.ErrCredentialsPending):
		return fmt.Errorf("%w: %w", objstore.ErrUnavailable, s3.ErrCredentialsPending)
	case second.Err() != nil && ctx.Err() == nil:
		return fmt.Errorf("%w: no response from %s within %v", ErrUnreachable, objstore.Endpoint(b.Origin), probeTimeout)
	default:
		return err
	}
	if err := op(second); err == nil || ctx.Err() != nil || conclusive(second, err) {
		return err
	}
	return fmt.Errorf("%w: %s responds to this node, but the request timed out: check the logs of all nodes",
		objstore.ErrUnavailable, objstore.Endpoint(b.Origin))
}

// conclusive reports whether err names a cause other than a timeout.
func conclusive(ctx context.Context, err error) bool {
	return ctx.Err() == nil && objstore.IsPermanent(err) &&
		!errors.Is(err, objstore.ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded)
}

func (p *Pool) probeStore(ctx context.Context, store objstore.Store, prefix string) error {
	if _, ok := store.(*hf.Store); ok { // an unresolved revision cannot be listed
		_, err := objstore.NewCount(store, &p.stats).Head(ctx, hf.CommitKey)
		return err
	}
	req := objstore.ListRequest{Prefix: prefix, Delimiter: "/", Limit: 1}
	_, err := objstore.NewCount(store, &p.stats).List(ctx, req)
	return err
}

// probe sends a request that depends on no credential source and no particular key.
func (p *Pool) probe(ctx context.Context, b objstore.Bucket) error {
	id := chunk.Anonymous
	if b.Name == "" {
		id = chunk.NodeIdentity
	}
	store, err := p.newStore(b.Shared(), chunk.Access{Identity: id})
	if err != nil {
		return err
	}
	return p.probeStore(ctx, store, "")
}

// Run probes unreachable origins until ctx is done.
func (p *Pool) Run(ctx context.Context) error { return p.health.run(ctx) }
