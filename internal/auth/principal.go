package auth

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/s3"
)

// reloadTimeout bounds how long a read waits for changed credentials before it tries the old ones.
const reloadTimeout = 2 * time.Second

// A Principal is the party on whose behalf a mount or command reads one bucket: the node itself or
// a tenant. Its credentials may be replaced while it is in use. It is safe for concurrent use.
type Principal struct {
	auth   *Authorizer
	bucket objstore.Bucket

	mu       sync.Mutex
	tenant   string // see SetTenant
	id       chunk.Identity
	cfg      s3.Config           // as registered for id
	hubToken string              // replaces cfg at the Hub
	cloud    cloud.Config        // replaces cfg for gs:// and az://
	release  func()              // ends the registration
	source   *s3.CredentialCache // of the selected profile; nil for other credentials
	renewed  bool                // see Renewed
	closed   bool
}

// use switches p to the identity id, whose credentials are in cfg. The caller holds p.mu, unless p
// is not shared yet.
func (p *Principal) use(id chunk.Identity, cfg s3.Config) error {
	if p.closed {
		return nil
	}
	release, err := p.auth.pool.Register(id, cfg)
	if err != nil {
		return err
	}
	p.become(id, release)
	p.cfg = cfg
	return nil
}

// become replaces the registration of p with that of id. The caller holds p.mu, unless p is not shared yet.
func (p *Principal) become(id chunk.Identity, release func()) {
	p.release()
	p.renewed = p.renewed || (p.id != id && p.id != chunk.NodeIdentity)
	p.id = id
	p.release = release
	p.auth.pool.SetTenant(p.bucket, id, p.tenant)
}

// SetTenant charges the origin requests of p to the limits of the tenant with the given [Tenant.Name]. The setting
// remains when p's credentials are replaced. Call it before the first request.
func (p *Principal) SetTenant(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tenant = name
	p.auth.pool.SetTenant(p.bucket, p.id, name)
}

// reload switches p to the current keys of its profile. New keys may belong to another user, so
// they are a new identity and inherit no authorizations.
func (p *Principal) reload(ctx context.Context) error {
	p.mu.Lock()
	source := p.source
	p.mu.Unlock()
	if source == nil {
		return nil
	}
	keys, err := source.Keys(ctx)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil || source != p.source || keys == p.cfg.Credentials {
		return err
	}
	cfg := p.cfg
	cfg.Credentials = keys
	return p.use(p.auth.identify(cfg, ""), cfg)
}

// Bucket returns the bucket through which p must read. The value includes p's cache scope.
func (p *Principal) Bucket() objstore.Bucket { return p.bucket }

// Identity returns the current identity of p. If p uses a profile, Identity first picks up rotated
// keys, which can block for up to two seconds.
func (p *Principal) Identity() chunk.Identity {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.source != nil {
		p.mu.Unlock()
		ctx, cancel := context.WithTimeout(context.Background(), reloadTimeout)
		_ = p.reload(ctx) // the source logs failures, and the origin judges the old keys
		cancel()
		p.mu.Lock()
	}
	return p.id
}

// Access returns the [chunk.Access] for p's origin requests, which holds p's current identity.
func (p *Principal) Access() chunk.Access { return chunk.Access{Identity: p.Identity()} }

// Delegate returns the options and credentials with which another node reads as p does now. options and creds are
// those of the request that created p, and cfg is the result of [Options] for it.
//
// A node accepts no name of a file or profile from the network, so Delegate replaces them with the keys and settings
// that they select. It fails if they select no keys, because the other node would then use its own.
func (p *Principal) Delegate(
	cfg config.Config, options map[string]string, creds Credentials,
) (map[string]string, Credentials, error) {
	node := p.auth.node
	remote := make(map[string]string)
	maps.Copy(remote, options)
	delete(remote, "credentialsFile")
	delete(remote, "profile")
	if cfg.CAFile == node.CAFile {
		delete(remote, "caFile")
	}
	if creds.Given() || cfg.Anonymous || !p.bucket.IsS3() || S3Config(cfg).Credentials == S3Config(node).Credentials {
		return remote, creds, nil
	}
	remote["endpoint"] = cfg.Endpoint
	remote["region"] = cfg.Region
	remote["addressing"] = cfg.Addressing
	if cfg.CAFile != node.CAFile {
		remote["caFile"] = cfg.CAFile // to be refused: without it, the node would fill another cache scope
	}
	p.Identity() // picks up rotated keys
	p.mu.Lock()
	defer p.mu.Unlock()
	keys := p.cfg.Credentials
	if keys.AccessKey == "" {
		return nil, Credentials{}, fmt.Errorf("%w: the mount's profile has no keys", objstore.ErrCredentials)
	}
	creds = Credentials{AccessKey: keys.AccessKey, SecretKey: keys.SecretKey, SessionToken: keys.SessionToken}
	return remote, creds, nil
}

// IsNode reports whether p uses the node's own credentials.
func (p *Principal) IsNode() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.id == chunk.NodeIdentity
}

// Renewed reports whether p's identity has changed because its keys were replaced. The new identity does not inherit
// the old identity's authorizations.
func (p *Principal) Renewed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.renewed
}

// AuthTTL returns how long a successful HEAD request authorizes p to read an object. It returns zero if p needs no
// authorization, which is the case when p can see only data downloaded with its own credentials.
func (p *Principal) AuthTTL() time.Duration {
	if !p.bucket.IsShared() {
		return 0
	}
	return time.Duration(p.auth.node.AuthTTL)
}

// AcceptsStale reports whether p may be given expired metadata during an outage. That is the case if p needs no
// authorization, or if the administrator has set --outage-auth-ttl.
func (p *Principal) AcceptsStale() bool { return p.AuthTTL() == 0 || p.auth.node.OutageAuthTTL > 0 }

// Adopt switches p to the credentials of other, which must be open. It does nothing if either principal uses the node's
// own credentials.
func (p *Principal) Adopt(other *Principal) {
	if p.IsNode() || other.IsNode() {
		return
	}
	other.mu.Lock()
	id, cfg, source, hubToken := other.id, other.cfg, other.source, other.hubToken
	cloudConfig := other.cloud
	other.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	// No call can fail while other holds the same registration.
	if hubToken != "" {
		_ = p.useHubToken(hubToken)
		return
	}
	if cloudConfig.Scheme != "" {
		_ = p.useCloud(id, cloudConfig)
		return
	}
	p.source = source
	_ = p.use(id, cfg)
}

// Close releases the credentials. It may be called more than once.
func (p *Principal) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.release()
}

// Metadata returns a view of m that makes every request as p. A successful HEAD through it shows that p
// may read the object.
func (p *Principal) Metadata(m objstore.MetadataSource) objstore.Metadata {
	if p.bucket.IsHub() {
		return hubMetadata{objstore.MetadataAs(m, p.Identity), p.AuthTTL()}
	}
	return objstore.MetadataAs(m, p.Identity)
}
