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
// retry a failing origin for Config.Timeout. If op takes more than a few seconds, FailFast lists
// prefix directly as id. It cancels op if that reveals a failure, and waits if the origin is only slow.
func (p *Pool) FailFast(ctx context.Context, b objstore.Bucket, id chunk.Identity, prefix string, op func(context.Context) error) error {
	opCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	diagnosis := make(chan error, 1)
	timer := time.AfterFunc(interactiveTimeout, func() {
		cause := p.diagnose(opCtx, b, id, prefix)
		diagnosis <- cause
		if cause != nil {
			cancel()
		}
	})
	err := op(opCtx)
	if err == nil || ctx.Err() != nil || conclusive(opCtx, err) {
		cancel()
		if !timer.Stop() {
			<-diagnosis
		}
		return err
	}
	if timer.Stop() {
		diagnosis <- p.diagnose(opCtx, b, id, prefix)
	}
	if cause := <-diagnosis; cause != nil {
		return cause
	}
	return fmt.Errorf("%w: %s responds to this node, but the request failed: check the logs of all nodes: %v",
		objstore.ErrUnavailable, objstore.Endpoint(b.Origin), err)
}

// diagnose returns the reason why prefix cannot be listed, or nil if the origin works or is only slow.
func (p *Pool) diagnose(ctx context.Context, b objstore.Bucket, id chunk.Identity, prefix string) error {
	store, err := p.newStore(b, chunk.Access{Identity: id})
	if err != nil {
		return err
	}
	probeCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	serving := make(chan bool, 1)
	go func() { serving <- p.isServing(probeCtx, store) }()
	err = p.probeStore(probeCtx, store, prefix)
	timedOut := probeCtx.Err() != nil
	cancel()
	isServing := <-serving
	switch {
	case err == nil, errors.Is(err, objstore.ErrPermission): // the request may not need list permission
		return nil
	case errors.Is(err, s3.ErrCredentialsPending):
		return fmt.Errorf("%w: %w", objstore.ErrUnavailable, s3.ErrCredentialsPending)
	case !timedOut || ctx.Err() != nil:
		return err
	case isServing:
		return nil
	}
	return fmt.Errorf("%w: no response from %s within %v", ErrUnreachable, objstore.Endpoint(b.Origin), probeTimeout)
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
