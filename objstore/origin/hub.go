package origin

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// RegisterHub registers a tenant's Hugging Face token for id, at least until release is called. It fails only if too
// many identities are in use.
func (p *Pool) RegisterHub(id chunk.Identity, token string) (release func(), err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	key := clientKey{chunk.HubOrigin, id}
	c := p.clients[key]
	if c == nil {
		c = &client{hubToken: token}
		if err := p.add(key, c); err != nil {
			return nil, err
		}
	}
	return p.retain(c), nil
}

// hubToken returns the registered token of id, or "".
func (p *Pool) hubToken(id chunk.Identity) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.clients[clientKey{chunk.HubOrigin, id}]
	if c == nil {
		return ""
	}
	return c.hubToken
}

// hubStore returns the store that reads b with the token of a.Identity.
func (p *Pool) hubStore(b objstore.Bucket, a chunk.Access) (objstore.Store, error) {
	switch a.Identity {
	case chunk.NodeIdentity:
		return p.hub.Store(b.Name)
	case chunk.Anonymous:
		return p.hub.TenantStore(b.Name, "")
	}
	token := cmp.Or(p.hubToken(a.Identity), a.Presigned.Secret())
	if token == "" {
		return nil, fmt.Errorf("open repository %s: %w: %w", b.Name, objstore.ErrCredentials, errUnknownIdentity)
	}
	return p.hub.TenantStore(b.Name, token)
}

// A hubDelegation is a token that takes the place of a presigned URL, because the Hub has no way to
// delegate a single request. The receiver uses it for that request and does not keep it.
type hubDelegation string

func (d hubDelegation) Presign(context.Context, string, string, time.Duration) (string, error) {
	return string(d), nil
}

func (d hubDelegation) PresignHead(context.Context, string, time.Duration) (string, error) {
	return string(d), nil
}

func (d hubDelegation) PresignList(context.Context, objstore.ListRequest, time.Duration) (string, error) {
	return string(d), nil
}
