package auth

import (
	"context"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

const reloadInterval = 30 * time.Second

// A Principal is the party on whose behalf a mount or command reads one bucket: the node itself or
// a tenant. Its credentials may be replaced while it is in use. It is safe for concurrent use.
type Principal struct {
	auth   *Authorizer
	bucket objstore.Bucket
	source *s3.Config

	mu      sync.Mutex
	id      chunk.Identity
	cfg     s3.Config // as registered for id
	release func()    // ends the registration
	loaded  time.Time
	closed  bool
}

// use switches p to the identity id, whose credentials are in cfg.
func (p *Principal) use(id chunk.Identity, cfg s3.Config) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil
	}
	release, err := p.auth.pool.Register(id, cfg)
	if err != nil {
		return err
	}
	p.release()
	p.id, p.cfg, p.release, p.loaded = id, cfg, release, time.Now()
	return nil
}

func (p *Principal) reload(ctx context.Context) (err error) {
	cfg := *p.source
	if cfg.Credentials, err = cfg.Credentials.Keys(ctx, cfg); err != nil {
		return err
	}
	return p.use(p.auth.identify(cfg, ""), cfg)
}

// Bucket returns the bucket through which p must read.
func (p *Principal) Bucket() objstore.Bucket { return p.bucket }

// Identity returns the current identity of p.
func (p *Principal) Identity() chunk.Identity {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.id
}

// Access returns the access with which p makes origin requests.
func (p *Principal) Access() chunk.Access {
	p.mu.Lock()
	stale := p.source != nil && time.Since(p.loaded) > reloadInterval
	p.mu.Unlock()
	if stale {
		if err := p.reload(context.Background()); err != nil {
			p.auth.log.Warn("cannot reload the credentials of a mount", "error", err)
		}
	}
	return chunk.Access{Identity: p.Identity()}
}

// IsNode reports whether p uses the node's own credentials.
func (p *Principal) IsNode() bool { return p.Identity() == chunk.NodeIdentity }

// AuthTTL returns the maximum age of the HEAD response that authorizes p to read an object. Zero
// means that p needs no authorization, because its own credentials fetched all the cached data.
func (p *Principal) AuthTTL() time.Duration {
	if p.IsNode() && !p.auth.Shared(p.bucket) {
		return 0
	}
	return time.Duration(p.auth.node.AuthTTL)
}

// Adopt switches p to the credentials of other, which must be open. It does nothing if either is
// the node.
func (p *Principal) Adopt(other *Principal) {
	if p.IsNode() || other.IsNode() {
		return
	}
	other.mu.Lock()
	id, cfg := other.id, other.cfg
	other.mu.Unlock()
	_ = p.use(id, cfg) // cannot fail while other holds the same registration
}

// Close releases the credentials. It may be called more than once.
func (p *Principal) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.release()
}

// Metadata returns a view of m that makes every request as p.
func (p *Principal) Metadata(m objstore.Metadata) objstore.Metadata { return metadataView{m, p} }

type metadataView struct {
	metadata  objstore.Metadata
	principal *Principal
}

func (v metadataView) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	q.Access = v.principal.Access()
	return v.metadata.Head(ctx, q, key)
}

func (v metadataView) List(ctx context.Context, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	q.Access = v.principal.Access()
	return v.metadata.List(ctx, q, req)
}
