package auth

import (
	"context"
	"strings"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// validateHubToken refuses credentials other than one well-formed token for a Hub bucket.
func validateHubToken(creds Credentials, b objstore.Bucket) error {
	token := creds.HubToken
	notVisibleASCII := func(r rune) bool { return r <= ' ' || r > '~' }
	switch {
	case !b.IsHub():
		return &config.Error{What: "a Hugging Face token applies only to hf://", Do: "remove it"}
	case creds != Credentials{HubToken: token}:
		return &config.Error{What: "hf:// accepts only a Hugging Face token", Do: "remove the other credentials"}
	case len(token) > chunk.MaxPresignedURLBytes || strings.ContainsFunc(token, notVisibleASCII):
		return &config.Error{What: "the Hugging Face token is malformed", Do: "check the value of HF_TOKEN"}
	}
	return nil
}

// useHubToken is like use for a Hugging Face token.
func (p *Principal) useHubToken(token string) error {
	if p.closed {
		return nil
	}
	id := p.auth.digest("hub", token)
	release, err := p.auth.pool.RegisterHub(id, token)
	if err != nil {
		return err
	}
	p.become(id, release)
	p.hubToken = token
	return nil
}

// resolve returns the bucket of the commit that a Hub bucket name refers to, in p's cache scope. p must read from the
// Hub. cfg.Consistency limits the age of the answer. If staleBranch is set, a branch resolves to its last known commit
// during an outage. Errors come from [objstore.ResolveCommit] or report an outage.
func (p *Principal) resolve(
	ctx context.Context, cfg config.Config, name string, staleBranch bool,
) (resolved objstore.Bucket, err error) {
	b := objstore.Bucket{Origin: p.bucket.Origin, Name: name}
	_, maxAge := cfg.Consistency.MaxAge()
	q := objstore.Query{Bucket: b, MaxAge: maxAge, AllowStale: maxAge > 0 && (staleBranch || objstore.IsCommit(b))}
	err = p.auth.pool.FailFast(ctx, b, func(ctx context.Context) (err error) {
		resolved, err = objstore.ResolveCommit(ctx, p.Metadata(p.auth.Metadata), q)
		return err
	})
	return resolved, err
}

// hubMetadata serves the metadata of Hub commits. A commit never changes, so every response has age zero, and only the
// permission to read it expires.
type hubMetadata struct {
	source  objstore.Metadata
	authTTL time.Duration // see Principal.AuthTTL
}

// authorize checks the permission for the whole repository. A listing cannot show it, because the Hub
// lists a gated repository for everyone, and a request for each file would exceed the Hub's rate limit.
func (m hubMetadata) authorize(ctx context.Context, q objstore.Query) error {
	if m.authTTL == 0 {
		return nil
	}
	q.MaxAge = m.authTTL
	_, _, err := m.source.Head(ctx, q, objstore.CommitKey)
	return err
}

func (m hubMetadata) Head(ctx context.Context, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	if key == objstore.CommitKey {
		return m.source.Head(ctx, q, key)
	}
	if err := m.authorize(ctx, q); err != nil {
		return objstore.Info{}, 0, err
	}
	q.MaxAge = objstore.CommitMaxAge
	info, _, err := m.source.Head(ctx, q, key)
	return info, 0, err
}

func (m hubMetadata) List(
	ctx context.Context, q objstore.Query, req objstore.ListRequest,
) (objstore.Page, time.Duration, error) {
	if err := m.authorize(ctx, q); err != nil {
		return objstore.Page{}, 0, err
	}
	q.MaxAge = objstore.CommitMaxAge
	page, _, err := m.source.List(ctx, q, req)
	return page, 0, err
}
