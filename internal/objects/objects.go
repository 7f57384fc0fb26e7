// Package objects provides authorized access to objects through the cache.
//
// The cache itself does not check permissions. A [Service] authenticates each request and confirms with the origin that
// the requester may read the object. Mounts read through [Data] instead, which does not check permissions, because a
// mount checks them when a file is opened.
package objects

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/shardwell/shardwell/cache"
	"github.com/shardwell/shardwell/cache/meta"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/snapshot"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/origin"
)

// A Service lists, reads and invalidates objects. All fields are required and must not change
// after the first call. Its methods are safe for concurrent use.
type Service struct {
	Config    config.Config // the node's configuration
	Auth      *auth.Authorizer
	Origins   *origin.Pool
	Metadata  *meta.Cache
	Snapshots *snapshot.Service
	Cache     *cache.Cache
	Logger    *slog.Logger

	// Exempt lets the cache store an object even if a mount's quota would refuse it, until release is called.
	Exempt func(context.Context, chunk.Object) (release func())
	// ReplacedAt returns when this node learned that a version was overwritten or deleted, or the zero time.
	ReplacedAt func(chunk.Object) time.Time
	// ForgetGrants drops this node's grants for a bucket. A grant records that a tenant was allowed to read an object.
	ForgetGrants func(objstore.Bucket)
	// InvalidateMounts drops the metadata that r selects from this node's mounts.
	InvalidateMounts func(ctx context.Context, r objstore.Refresh) error
	// ExpireFile expires the cached metadata of a file in each local mount that shows exactly the given version.
	ExpireFile func(context.Context, chunk.Object) error
}

// A request is an authenticated request for a URI.
type request struct {
	uri        config.URI
	key        string // or prefix
	maxAge     time.Duration
	allowStale bool // during an outage
	unshared   config.Patterns
	principal  *auth.Principal
	metadata   objstore.Metadata
}

// authenticate resolves a request. The caller must close its principal. If refuseStale is set, the
// request gets no expired metadata that could have changed.
func (s *Service) authenticate(ctx context.Context, uri string, options map[string]string, creds auth.Credentials,
	refuseStale bool) (*request, error) {
	cfg, err := auth.Options(s.Config, options)
	if err != nil {
		return nil, err
	}
	u, err := config.ParseURI(uri)
	if err != nil {
		return nil, err
	}
	bucket, key, err := auth.Locate(cfg, u)
	if err != nil {
		return nil, err
	}
	authenticate := s.Auth.Authenticate
	if refuseStale {
		authenticate = s.Auth.AuthenticateCurrent
	}
	p, err := authenticate(ctx, cfg, creds, bucket)
	if err != nil {
		return nil, err
	}
	_, maxAge := cfg.Consistency.MaxAge()
	r := &request{uri: u, key: key, maxAge: maxAge, principal: p, metadata: p.Metadata(s.Metadata)}
	r.unshared = cfg.Unshared
	r.allowStale = maxAge > 0 && p.AcceptsStale() && (!refuseStale || bucket.Traits().Commits) // a commit never changes
	if cfg.Snapshot != "" {
		view := s.Snapshots.View(cfg, p, "")
		if _, err := view.Check(ctx, key); err != nil {
			p.Close()
			return nil, err
		}
		r.metadata = view
	}
	return r, nil
}

// query returns the freshness that the request needs.
func (r *request) query() objstore.Query {
	return objstore.Query{Bucket: r.principal.Bucket(), MaxAge: r.maxAge, AllowStale: r.allowStale}
}

// authorize returns the metadata of key if the principal may read the object.
func (r *request) authorize(ctx context.Context, key string) (objstore.Info, error) {
	q := r.query()
	if ttl := r.principal.AuthTTL(); ttl > 0 {
		q.MaxAge = min(q.MaxAge, ttl)
	}
	info, _, err := r.metadata.Head(ctx, q, key)
	return info, err
}

// Peers invalidates metadata on the other nodes for [Service.Refresh].
type Peers interface {
	// InvalidatePeers drops the metadata that r selects on all other nodes and returns the number
	// of entries dropped and the names of the nodes that did not respond.
	InvalidatePeers(ctx context.Context, r objstore.Refresh) (int, []string, error)
}

// Refresh drops the cached metadata under uri on every node, and returns the number of entries dropped. It covers the
// bucket at every endpoint. endpoint, if not empty, replaces the node's own, which may be unset. Nodes that do not
// respond drop their entries when they reconnect. If some nodes or mounts fail, Refresh returns both the count and an
// error.
func (s *Service) Refresh(ctx context.Context, peers Peers, uri, endpoint string) (
	result RefreshResult, err error) {
	u, err := config.ParseURI(uri)
	if err != nil {
		return result, err
	}
	cfg := s.Config
	if endpoint != "" && config.IsObjectStoreURI(uri) {
		cfg, err = cfg.WithAttributes(map[string]string{config.EndpointKey(u.Scheme()): endpoint})
		if err != nil {
			return result, err
		}
	}
	bucket, prefix, err := auth.Locate(cfg, u)
	if err != nil {
		return result, err
	}
	var errs []error
	for _, b := range inBothScopes(bucket) {
		errs = append(errs, s.RefreshIn(ctx, peers, objstore.Refresh{Bucket: b, Prefix: prefix}, &result))
	}
	if err := errors.Join(errs...); err != nil {
		return result, fmt.Errorf("refresh %s failed on some nodes: %w", u, err)
	}
	if own, _, _ := auth.Locate(s.Config, u); own != bucket {
		return result, nil // the node's credentials are not for this endpoint
	}
	return result, s.checkNoLink(ctx, bucket, prefix)
}

// RefreshIn drops the cached metadata that r selects on every node, and adds the outcome to result.
func (s *Service) RefreshIn(ctx context.Context, peers Peers, r objstore.Refresh, result *RefreshResult) error {
	remote, deferred, remoteErr := peers.InvalidatePeers(ctx, r)
	local, localErr := s.Invalidate(ctx, r)
	result.Invalidated += remote + local
	result.Deferred = slices.Compact(slices.Sorted(slices.Values(append(result.Deferred, deferred...))))
	return errors.Join(remoteErr, localErr)
}

// checkNoLink returns an error if a refresh of prefix has missed the target of a link. It leaves nothing in the cache.
func (s *Service) checkNoLink(ctx context.Context, b objstore.Bucket, prefix string) error {
	ctx, cancel := context.WithTimeout(ctx, objstore.LinkCheckTimeout)
	defer cancel()
	store, err := s.Origins.Open(ctx, b, chunk.Access{Identity: chunk.NodeIdentity})
	if err != nil {
		return nil // the node may serve only mounts with their own credentials
	}
	if err := objstore.CheckNoLink(ctx, objstore.Uncached(store), objstore.Query{Bucket: b}, prefix); err != nil {
		return fmt.Errorf("refreshed the name, but not its target: %w", err)
	}
	return nil
}

// inBothScopes returns b in the private and the shared scope. A directory origin has only one.
func inBothScopes(b objstore.Bucket) []objstore.Bucket {
	if b.Name == "" {
		return []objstore.Bucket{b}
	}
	b.Origin = objstore.Endpoint(b.Origin)
	return []objstore.Bucket{b, b.Shared()}
}

// Invalidate drops this node's cached metadata that r selects. Unless r spares the node, it also drops the cached
// permissions for the whole bucket. Invalidate returns the number of entries dropped. If a mount fails, Invalidate
// continues with the others and joins the errors.
func (s *Service) Invalidate(ctx context.Context, r objstore.Refresh) (dropped int, err error) {
	if !r.SparesNode {
		s.ForgetGrants(r.Bucket)
		s.Auth.ForgetVersions(r.Bucket)
	}
	dropped = s.Metadata.Invalidate(r)
	return dropped, s.InvalidateMounts(ctx, r)
}

// invalidateTimeout bounds the wait for the kernel, because the process that holds the directory
// lock may itself be waiting for the object. The invalidation completes regardless.
const invalidateTimeout = time.Second

// Overwritten records that the origin no longer has the version obj, so that the next open on this node looks up the
// current version. Metadata for other versions of the key stays valid, because obj may come from an untrusted tenant.
func (s *Service) Overwritten(obj chunk.Object) {
	s.Metadata.MarkStale(objstore.BucketOf(obj), obj.Key, obj.ETag)
	ctx, cancel := context.WithTimeout(context.Background(), invalidateTimeout)
	defer cancel()
	if err := s.ExpireFile(ctx, obj); err != nil {
		s.Logger.Debug("a mount may still show an overwritten version", "object", obj.URI(), "error", err)
	}
}

// Refused records that the origin has refused to let the given identity read obj. It drops the cached permission, so
// that this node does not rely on that permission during an outage.
func (s *Service) Refused(identity chunk.Identity, obj chunk.Object) {
	if b := objstore.BucketOf(obj); b.IsShared() {
		s.Metadata.DropHead(b, identity, obj.Key)
		s.Auth.ForgetVersion(identity, obj)
	}
}

// withURI adds u to the message of err unless it is already there.
func withURI(u config.URI, err error) error {
	if errors.Is(err, objstore.ErrNoBucket) && u.Dir != "" {
		return err // names the directory
	}
	if errors.Is(err, objstore.ErrNoBucket) && !u.Traits().Commits { // drop the context added at each hop
		return fmt.Errorf("list %s: %w", u, objstore.ErrNoBucket)
	}
	if strings.Contains(err.Error(), strings.TrimSuffix(u.String(), "/")) {
		return err
	}
	return fmt.Errorf("%s: %w", u, err)
}
