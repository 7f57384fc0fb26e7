package origin

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
	"github.com/shardwell/shardwell/objstore/s3"
)

const (
	// maxClients bounds the registered identities. It is twice the mount limit, so that every
	// mount can rotate its credentials at the same time.
	maxClients = 2048
	// maxTransports bounds the connection pools that are kept for new identities. Only a custom CA
	// file or proxy needs more than two.
	maxTransports = 16
	// clientLinger is how long an unused registration is kept, for fetches still in flight and
	// for Pods that restart.
	clientLinger = 10 * time.Minute
)

// ErrConflict reports that an identity is in use at an endpoint with other connection options.
var ErrConflict = errors.New("endpoint is already in use with different options")

var errUnknownIdentity = errors.New("this node has no credentials for the requester at this endpoint")

type clientKey struct {
	endpoint string
	identity chunk.Identity
}

type transportKey struct {
	group       string
	refuseLocal bool
}

type storeKey struct {
	client *client
	bucket string
}

// A client holds the credentials and connections of one identity at one endpoint. Pool.mu guards
// its fields.
type client struct {
	cfg       s3.Config
	hubToken  string    // replaces cfg at the Hub
	group     string    // of the only shared scope that it may fetch into
	first     *s3.Store // shares its connections with the stores of other buckets; nil until used
	tenant    string    // see Pool.SetTenant
	refs      int
	idleSince time.Time

	// For gs:// and az://, these replace cfg and first.
	cloud   cloud.Config
	service cloud.Client
}

func (c *client) close() {
	if c.first != nil {
		c.first.Close()
	}
}

// Register stores the credentials in cfg, so that id can make requests to cfg's endpoint. The registration lasts at
// least until release is called. Registering an identity again replaces its web identity token. The error is
// [ErrConflict] if id is in use at that endpoint with other connection options.
//
// A different region is not a conflict for the node's identity, which reads buckets in many regions. Its client starts
// with the region that was registered first, and then detects each bucket's region.
func (p *Pool) Register(id chunk.Identity, cfg s3.Config) (release func(), err error) {
	endpoint, err := cfg.Origin()
	if err != nil {
		return nil, err
	}
	cfg.Logger = p.cfg.Logger
	key := clientKey{endpoint, id}

	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.clients[key]
	if c != nil && c.refs > 0 && id == chunk.NodeIdentity {
		cfg.Region = c.cfg.Region
	}
	switch {
	case c != nil && c.cfg.SameConnection(cfg):
		c.cfg.Credentials.Token.Replace(cfg.Credentials.Token)
	case c != nil && c.refs > 0:
		return nil, fmt.Errorf("%s: %w", endpoint, ErrConflict)
	default:
		p.remove(key)
		c = &client{cfg: cfg, group: p.Group(id, cfg)}
		if err := p.add(key, c); err != nil {
			return nil, err
		}
	}
	return p.retain(c), nil
}

// SetTenant charges the request slots and memory that id uses at b's endpoint to tenant. Call it after registering id
// and before the first request. If several tenants present the same credentials, the first tenant is charged. The
// node's identity and the anonymous identity belong to no tenant.
func (p *Pool) SetTenant(b objstore.Bucket, id chunk.Identity, tenant string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.clients[clientKey{objstore.Endpoint(b.Origin), id}]
	if c != nil && id != chunk.NodeIdentity && id != chunk.Anonymous {
		c.tenant = cmp.Or(c.tenant, tenant)
	}
}

// tenantOf returns the tenant of id, or "" for the identities that all tenants share. An identity whose tenant
// this node does not know, as in the request of a peer, counts as a tenant of its own.
func (p *Pool) tenantOf(b objstore.Bucket, id chunk.Identity) string {
	if id == chunk.NodeIdentity || id == chunk.Anonymous {
		return ""
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if c := p.clients[clientKey{objstore.Endpoint(b.Origin), id}]; c != nil && c.tenant != "" {
		return c.tenant
	}
	return "identity " + string(id)
}

// meter returns the account for the responses that c gets from the endpoint of b. Without a tenant, as for
// the presigned requests of peers, the endpoint has a share of its own. The caller holds p.mu.
func (p *Pool) meter(b objstore.Bucket, c *client) httpio.Meter {
	endpoint := objstore.Endpoint(b.Origin)
	m := httpio.Meter{Budget: p.cfg.Budget, Tenant: c.tenant}
	m.Trusted = p.clients[clientKey{endpoint, chunk.NodeIdentity}] != nil
	if m.Tenant == "" && !m.Trusted {
		m.Tenant = endpoint
	}
	return m
}

// add inserts a new client. It fails if the table is full of clients in use. The caller holds p.mu.
func (p *Pool) add(key clientKey, c *client) error {
	p.evictIdle()
	if len(p.clients) >= maxClients {
		return fmt.Errorf("limit of %d identities reached: remove unused mounts", maxClients)
	}
	p.clients[key] = c
	return nil
}

// retain marks c as in use until release is called. The caller holds p.mu.
func (p *Pool) retain(c *client) (release func()) {
	c.refs++
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		c.refs--
		c.idleSince = time.Now()
	})
}

// evictIdle removes the clients that have been unused for clientLinger. If the table is still
// full, it also removes the one unused for longest. The caller holds p.mu.
func (p *Pool) evictIdle() {
	var oldest clientKey
	for key, c := range p.clients {
		switch {
		case c.refs > 0:
		case time.Since(c.idleSince) > clientLinger:
			p.remove(key)
		case oldest == clientKey{} || c.idleSince.Before(p.clients[oldest].idleSince):
			oldest = key
		}
	}
	if len(p.clients) >= maxClients {
		p.remove(oldest)
	}
}

// remove drops a client, if present, and its stores. The caller holds p.mu.
func (p *Pool) remove(key clientKey) {
	c := p.clients[key]
	if c == nil {
		return
	}
	if key.identity == chunk.NodeIdentity { // other identities share their connections
		c.close()
	}
	delete(p.clients, key)
	for _, k := range p.stores.Keys() {
		if k.client == c {
			p.stores.Remove(k)
		}
	}
}

// lookup returns the client with which id may read b. The caller holds p.mu.
func (p *Pool) lookup(b objstore.Bucket, id chunk.Identity) (*client, error) {
	endpoint := objstore.Endpoint(b.Origin)
	c := p.clients[clientKey{endpoint, id}]
	switch {
	case p.closed:
		return nil, errClosed
	case c == nil && p.clients[clientKey{endpoint, chunk.Anonymous}] == nil:
		return nil, notConfigured(endpoint)
	case c == nil:
		return nil, fmt.Errorf("open bucket %s: %w: %w", b.Name, objstore.ErrCredentials, errUnknownIdentity)
	case b.IsShared() && b != b.SharedWith(c.group):
		return nil, fmt.Errorf("open bucket %s: %w: its cache scope needs another CA file or proxy", b.Name,
			objstore.ErrCredentials)
	}
	return c, nil
}

// s3Store returns the store that reads b with the registered credentials of id.
func (p *Pool) s3Store(b objstore.Bucket, id chunk.Identity) (store *s3.Store, err error) {
	if !b.IsS3() {
		return nil, notConfigured(b.Origin)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	c, err := p.lookup(b, id)
	if err != nil {
		return nil, err
	}
	key := storeKey{c, b.Name}
	if store, ok := p.stores.Get(key); ok {
		return store, nil
	}
	if c.first == nil {
		cfg := c.cfg
		cfg.Bucket = b.Name
		cfg.MaxIdleConns = p.limit.Slots()
		c.first, err = s3.New(cfg)
		if err != nil {
			return nil, err
		}
		if id != chunk.NodeIdentity {
			p.shareConnections(c)
		}
		c.first.SetMeter(p.meter(b, c))
	}
	store, err = c.first.Bucket(b.Name)
	if err != nil {
		return nil, err
	}
	p.stores.Add(key, store)
	return store, nil
}

// shareConnections gives c the connection pool of other tenants with the same options. An idle
// connection takes over 128 KiB, so a pool per identity could exhaust memory. The caller holds p.mu.
func (p *Pool) shareConnections(c *client) {
	key := transportKey{c.group, c.cfg.RefuseLocal}
	if other, ok := p.transports.Get(key); ok {
		c.first.ShareConnections(other)
	} else {
		p.transports.Add(key, c.first)
	}
}

// CAFileName returns a file name for a tenant's CA bundle, derived from the bundle's hash. [Pool.Group] compares such
// files by name and ignores their directory, so equal bundles select the same cache scope.
func CAFileName(pem string) string { return fmt.Sprintf("%x.pem", sha256.Sum256([]byte(pem))) }

var caFileName = regexp.MustCompile(`/[0-9a-f]{64}\.pem$`)

// Group returns the name of the shared cache scope that id uses when it connects with cfg. Pass the result to
// [objstore.Bucket.SharedWith]. Tenants get the same scope only if they use the same CA and proxy, because a tenant
// that chooses either one can impersonate the endpoint.
func (p *Pool) Group(id chunk.Identity, cfg s3.Config) string {
	if id == chunk.NodeIdentity {
		return ""
	}
	return TenantGroup(p.cfg.S3, cfg)
}

// TenantGroup returns the name of the shared cache scope for a tenant, like [Pool.Group]. node holds the node's own
// settings, and cfg holds the tenant's. The result is "" if both have the same CA file and proxy.
func TenantGroup(node, cfg s3.Config) string {
	if cfg.CAFile == node.CAFile && cfg.Proxy == node.Proxy {
		return ""
	}
	ca := cmp.Or(caFileName.FindString(cfg.CAFile), cfg.CAFile)
	sum := sha256.Sum256([]byte(ca + "\x00" + cfg.Proxy))
	return hex.EncodeToString(sum[:16])
}
