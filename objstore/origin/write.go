package origin

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/dir"
	"github.com/shardwell/shardwell/objstore/s3"
	"github.com/shardwell/shardwell/objstore/writer"
)

// Writer returns a writer that modifies b with the credentials of id, which this node must hold. Writes share the byte
// rate limit with reads. In an object store, they also share the request limits and health tracking. The error matches
// [objstore.ErrInvalid] for a read-only origin. Writer also fails if the pool cannot open b for id.
func (p *Pool) Writer(b objstore.Bucket, id chunk.Identity) (objstore.Publisher, error) {
	return p.TenantWriter(b, id, "")
}

// TenantWriter returns a [Pool.Writer] whose requests count against the slots of tenant, even if other tenants use the
// same identity. If tenant is empty, the requests use the identity's slots.
func (p *Pool) TenantWriter(b objstore.Bucket, id chunk.Identity, tenant string) (objstore.Publisher, error) {
	store, err := p.newStore(b, chunk.Access{Identity: id})
	if err != nil {
		return nil, err
	}
	cfg := writer.Config{
		Gate: p.gate(b, cmp.Or(tenant, p.tenantOf(b, id))), Timeout: p.cfg.Timeout, Stats: &p.writes,
		Budget: p.cfg.Budget, MaxParts: p.limit.Slots() / 2, Place: b,
	}
	switch store := store.(type) {
	case *s3.Store:
		return store.Writer(cfg), nil
	case *cloud.Store:
		return store.Writer(cfg), nil
	case *dir.Store:
		w := store.Writer(&p.writes)
		w.Pace = cfg.Gate
		w.Budget = p.cfg.Budget
		return w, nil
	}
	return nil, fmt.Errorf("origin %s is read-only: %w", b.Origin, objstore.ErrInvalid)
}

// WriteStats returns the counters of all writers.
func (p *Pool) WriteStats() *objstore.WriteStats { return &p.writes }

// A gate implements [objstore.Gate] for one bucket.
type gate struct {
	pool   *Pool
	bucket objstore.Bucket
	tenant string
	pace   objstore.Pace // nil for no limit
}

func (p *Pool) gate(b objstore.Bucket, tenant string) gate {
	g := gate{pool: p, bucket: b, tenant: tenant}
	if p.pace != nil {
		g.pace = p.pace(objstore.Endpoint(b.Origin))
	}
	return g
}

// Do applies the same limits, retries and health tracking as Pool.wrap. It does not hedge, and it keeps retrying an
// unreachable origin because no peer can write in this node's place.
func (g gate) Do(ctx context.Context, key string, attempt func() error) error {
	p := g.pool
	observed := func() error {
		err := attempt()
		p.health.observe(ctx, g.bucket, time.Now(), err) // the duration of an upload is not a latency
		return err
	}
	retry := objstore.RetryConfig{Timeout: p.cfg.Timeout, OnRetry: p.retryLogger(g.bucket)}
	return p.limit.Do(ctx, g.bucket, g.tenant, func() error { return retry.Repeat(ctx, key, observed) })
}

func (g gate) WaitN(ctx context.Context, n int) error {
	if g.pace == nil {
		return nil
	}
	return g.pace.WaitN(ctx, n)
}
