package origin

import (
	"errors"
	"fmt"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/azure"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/gcs"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/s3"
)

// Provider returns the provider of gs:// or az://, and nil for any other scheme.
func Provider(scheme string) cloud.Provider {
	switch scheme {
	case chunk.SchemeGCS:
		return gcs.Provider{}
	case chunk.SchemeAzure:
		return azure.Provider{}
	}
	return nil
}

func isCloud(b objstore.Bucket) bool { return b.IsObjectStore() && Provider(b.Scheme()) != nil }

// addClouds adds the clients for Config.Clouds. It skips tenant endpoints that are not valid for a service. It adds no
// client for the node's identity if the service has no endpoint.
func (p *Pool) addClouds() error {
	for _, own := range p.cfg.Clouds {
		origin, err := own.Origin()
		if err != nil && own.Endpoint != "" {
			return err
		}
		if err == nil {
			p.clients[clientKey{origin, chunk.NodeIdentity}] = &client{cloud: own, refs: 1}
			p.own.endpoints = append(p.own.endpoints, origin)
		}
		for _, url := range append([]string{own.Endpoint}, p.cfg.TenantEndpoints...) {
			anonymous := own
			anonymous.Endpoint = url
			anonymous.Anonymous = true
			if origin, err := anonymous.Origin(); err == nil {
				p.clients[clientKey{origin, chunk.Anonymous}] = &client{cloud: anonymous, refs: 1}
			}
		}
	}
	return nil
}

// isAzureEndpoint reports whether url is valid for Azure, the only service whose endpoints have a path.
func isAzureEndpoint(url string) bool {
	_, err := cloud.Config{Scheme: chunk.SchemeAzure, Endpoint: url}.URL()
	return err == nil
}

// RegisterCloud registers credentials for gs:// or az://, as [Pool.Register] does for S3. It returns
// [objstore.ErrInvalid] for a malformed endpoint, and [ErrConflict] if id is in use at that endpoint with other
// connection options. It also fails if too many identities are in use.
func (p *Pool) RegisterCloud(id chunk.Identity, cfg cloud.Config) (release func(), err error) {
	origin, err := cfg.Origin()
	if err != nil {
		return nil, err
	}
	key := clientKey{origin, id}
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.clients[key]
	switch {
	case c != nil && c.cloud.Route() == cfg.Route():
	case c != nil && c.refs > 0:
		return nil, fmt.Errorf("%s: %w", origin, ErrConflict)
	default:
		p.remove(key)
		c = &client{cloud: cfg, group: p.Group(id, s3.Config{CAFile: cfg.CAFile, Proxy: cfg.Proxy})}
		if err := p.add(key, c); err != nil {
			return nil, err
		}
	}
	return p.retain(c), nil
}

// connect returns a client for cfg. All identities with one route share their connections. The caller
// holds p.mu.
func (p *Pool) connect(cfg cloud.Config, meter httpio.Meter) (cloud.Client, error) {
	transport, ok := p.routes.Get(cfg.Route())
	if !ok {
		var err error
		cfg.MaxIdleConns = p.limit.Slots()
		transport, err = cloud.NewTransport(cfg)
		if err != nil {
			return nil, err
		}
		p.routes.Add(cfg.Route(), transport)
	}
	return Provider(cfg.Scheme).Connect(cfg, transport.WithMeter(meter), p.cfg.Logger)
}

// cloudStore returns a store that reads b with the registered credentials of id.
func (p *Pool) cloudStore(b objstore.Bucket, id chunk.Identity) (*cloud.Store, error) {
	service, err := p.cloudClient(b, id)
	if err != nil {
		return nil, err
	}
	return cloud.NewStore(service, b.Scheme(), b.Name) // it has no state that would be worth keeping
}

func (p *Pool) cloudClient(b objstore.Bucket, id chunk.Identity) (cloud.Client, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, err := p.lookup(b, id)
	if err != nil {
		return nil, err
	}
	if c.service == nil {
		c.service, err = p.connect(c.cloud, p.meter(b, c))
	}
	return c.service, err
}

// openCloud is newStore for gs:// and az://.
func (p *Pool) openCloud(b objstore.Bucket, a chunk.Access) (objstore.Store, error) {
	store, err := p.cloudStore(b, a.Identity)
	if err == nil {
		return store, nil
	}
	if !errors.Is(err, errUnknownIdentity) || a.Presigned.Secret() == "" || !b.IsShared() {
		return nil, err
	}
	store, err = p.cloudStore(b, chunk.Anonymous)
	if err != nil {
		return nil, err
	}
	return objstore.NewCount(store.WithPresignedURL(a.Presigned), &p.presigned), nil
}

// unsignedCloudStore returns a store without credentials that uses the connections of id.
func (p *Pool) unsignedCloudStore(b objstore.Bucket, id chunk.Identity) (objstore.Store, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c, err := p.lookup(b, id)
	if err != nil {
		return nil, err
	}
	cfg := c.cloud
	cfg.Key = ""
	cfg.Anonymous = true
	service, err := p.connect(cfg, p.meter(b, c))
	if err != nil {
		return nil, err
	}
	return cloud.NewStore(service, b.Scheme(), b.Name)
}
