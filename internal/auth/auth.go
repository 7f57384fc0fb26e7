// Package auth determines on whose behalf a mount or command reads an origin.
//
// An [Authorizer] turns the options and credentials of a request into a [Principal]. Shardwell
// has no access rules of its own: a principal may read a cached object if the origin recently
// accepted its HEAD request for that object. See [Principal.AuthTTL].
package auth

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/objstore/s3"
)

// The kubelet presents the token of a volume again on every republish, so tokens that STS accepted
// are remembered: one per possible mount, for the shortest lifetime that Kubernetes allows.
const (
	maxVerifiedTokens = 1024
	verifiedTokenTTL  = 10 * time.Minute
)

// An Authorizer creates principals. It is safe for concurrent use.
type Authorizer struct {
	// Shared reports whether tenants read a bucket, and Announce records that they do.
	Shared   func(objstore.Bucket) bool
	Announce func(context.Context, objstore.Bucket)

	node     config.Config
	pool     *origin.Pool
	log      *slog.Logger
	secret   atomic.Pointer[[]byte]
	verified *lru.Cache[chunk.Identity, time.Time] // by token digest
}

// New returns an authorizer that registers credentials with pool.
func New(node config.Config, pool *origin.Pool, log *slog.Logger) *Authorizer {
	a := &Authorizer{node: node, pool: pool, log: log}
	a.Shared, a.Announce = func(objstore.Bucket) bool { return false }, func(context.Context, objstore.Bucket) {}
	a.SetSecret(nil)
	a.verified, _ = lru.New[chunk.Identity, time.Time](maxVerifiedTokens) // the size is positive
	return a
}

// SetSecret sets the key from which identities are derived. Nodes with the same key derive the
// same identity from the same credentials, and so share metadata and authorizations.
func (a *Authorizer) SetSecret(secret []byte) { a.secret.Store(&secret) }

// Authenticate returns the principal of a request for bucket b. It uses creds if they are given,
// and otherwise the credentials that cfg selects. cfg comes from [Options] and b from [Locate].
// The caller must close the principal.
func (a *Authorizer) Authenticate(ctx context.Context, cfg config.Config, creds control.Credentials, b objstore.Bucket) (*Principal, error) {
	if err := a.validate(cfg, creds, b); err != nil {
		return nil, err
	}
	if creds.WebIdentityToken != "" {
		if err := a.verifyToken(ctx, cfg, creds, b); err != nil {
			return nil, fmt.Errorf("exchange the web identity token: %w", err)
		}
	}
	return a.Restore(ctx, cfg, creds, b)
}

// Restore is like Authenticate for a mount inherited from the previous process, which already
// verified creds. A web identity token may have expired since, so it is not verified again.
func (a *Authorizer) Restore(ctx context.Context, cfg config.Config, creds control.Credentials, b objstore.Bucket) (p *Principal, err error) {
	p = &Principal{auth: a, bucket: b, id: chunk.NodeIdentity, release: func() {}}
	c := S3Config(cfg)
	c.Bucket = b.Name
	switch {
	case b.Name == "":
	case creds.Given():
		c.Credentials = s3Credentials(creds)
		err = p.use(a.identify(c, creds.WebIdentityToken), c)
	case c.Credentials == S3Config(a.node).Credentials:
		err = p.use(chunk.NodeIdentity, c)
	default:
		p.source = &c
		err = p.reload(ctx)
	}
	if errors.Is(err, origin.ErrConflict) {
		return nil, &config.Error{What: err.Error(),
			Do: "use the same region, addressing, proxy, requester-pays and CA file options"}
	}
	if err != nil {
		return nil, err
	}
	if !p.IsNode() {
		a.Announce(ctx, b)
	}
	return p, nil
}

// validate refuses incomplete or ambiguous credentials.
func (a *Authorizer) validate(cfg config.Config, creds control.Credentials, b objstore.Bucket) error {
	hasToken := creds.WebIdentityToken != ""
	var what, do string
	switch {
	case !creds.Given():
		return nil
	case b.Name == "":
		what, do = "a directory origin does not accept credentials", "remove them"
	case cfg.Anonymous && !a.node.Anonymous, cfg.CredentialsFile != a.node.CredentialsFile, cfg.Profile != a.node.Profile:
		what, do = "the request has credentials, but its options name others", "use only one"
	case hasToken && creds.AccessKey+creds.SecretKey+creds.SessionToken != "":
		what, do = "the request has both keys and a web identity token", "use only one"
	case !hasToken && (creds.RoleARN != "" || creds.STSEndpoint != ""):
		what, do = "the request has a role but no web identity token", "add the token"
	case !hasToken && (creds.AccessKey == "" || creds.SecretKey == ""):
		what, do = "an access key needs a secret key, and vice versa", "set both"
	default:
		return nil
	}
	return &config.Error{What: what, Do: do}
}

// verifyToken checks that STS accepts the token. Its claims must not be trusted before that.
func (a *Authorizer) verifyToken(ctx context.Context, cfg config.Config, creds control.Credentials, b objstore.Bucket) error {
	key := a.digest("verified", creds.STSEndpoint, creds.RoleARN, creds.WebIdentityToken)
	if at, ok := a.verified.Get(key); ok && time.Since(at) < verifiedTokenTTL {
		return nil
	}
	c := S3Config(cfg)
	c.Bucket = b.Name
	if _, err := s3Credentials(creds).Keys(ctx, c); err != nil {
		return err
	}
	a.verified.Add(key, time.Now())
	return nil
}

func s3Credentials(c control.Credentials) s3.Credentials {
	if c.WebIdentityToken != "" {
		return s3.Credentials{Source: s3.SourceWebIdentity, Token: s3.NewToken(c.WebIdentityToken),
			RoleARN: c.RoleARN, STSEndpoint: c.STSEndpoint}
	}
	return s3.Credentials{Source: s3.SourceStatic, AccessKey: c.AccessKey, SecretKey: c.SecretKey,
		SessionToken: c.SessionToken}
}
