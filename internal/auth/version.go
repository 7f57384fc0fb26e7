package auth

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

type versionKey struct {
	identity chunk.Identity
	bucket   objstore.Bucket
	object   chunk.ObjectID
}

// ForgetVersion drops the cached authorization that lets identity read obj, an old version of an object.
func (a *Authorizer) ForgetVersion(identity chunk.Identity, obj chunk.Object) {
	a.versions.Remove(versionKey{identity, objstore.BucketOf(obj), obj.ID()})
}

// ForgetVersions drops all cached authorizations to read old object versions in b. It does the same for buckets with
// the same URI at other endpoints; see [objstore.Bucket.SameName].
func (a *Authorizer) ForgetVersions(b objstore.Bucket) {
	for _, key := range a.versions.Keys() {
		if key.bucket.SameName(b) {
			a.versions.Remove(key)
		}
	}
}

// AuthorizeVersion checks that p may read the object version described by info, and returns the age of the
// authorization. The version may be old, and info may come from an untrusted source such as a snapshot manifest. The
// check is skipped if [Principal.AuthTTL] is zero or the object is empty.
//
// The age is normally at most AuthTTL. During an outage, it can reach --outage-auth-ttl. Setting q.Direct bypasses
// cached authorizations, and q.Requests counts the origin requests. The other fields of q are ignored.
//
// The current version is authorized by a HEAD request through m, and the whole cluster shares the result. An older
// version is authorized by a one-byte GET from this node. The error is [objstore.ErrChanged] if the origin no longer
// has the version, or if its size differs from info.Size.
func (p *Principal) AuthorizeVersion(
	ctx context.Context, m objstore.MetadataSource, info objstore.Info, q objstore.Query,
) (time.Duration, error) {
	ttl := p.AuthTTL()
	if ttl == 0 || info.Size == 0 {
		return 0, nil
	}
	access := p.Access()
	key := versionKey{access.Identity, p.bucket, p.bucket.Object(info).ID()}
	at, known := p.auth.versions.Get(key)
	origin := p.auth.pool.Health().State(p.bucket)
	if known && !q.Direct && p.acceptAge(time.Since(at), origin) {
		return time.Since(at), nil
	}
	q = objstore.Query{Bucket: p.bucket, Direct: q.Direct, Requests: q.Requests}
	if !q.Direct {
		q.MaxAge = ttl
		q.AllowStale = p.AcceptsStale()
	}
	current, age, err := m.Head(ctx, access, q, info.Key)
	// An older version can be readable although the current one is deleted or forbidden.
	hidesOnlyCurrent := errors.Is(err, objstore.ErrNotExist) || errors.Is(err, objstore.ErrPermission)
	switch {
	case err == nil && current.ETag == chunk.ContentTag(info.ETag):
		if current.Size != info.Size { // each size would be cached as a separate object
			return 0, fmt.Errorf("%q has %d bytes, not %d: %w", info.Key, current.Size, info.Size, objstore.ErrChanged)
		}
		return age, nil
	case err != nil && !hidesOnlyCurrent:
		if objstore.IsRefusal(err) {
			p.auth.versions.Remove(key) // an outage must not undo it
		}
		return 0, err
	}
	return 0, p.authorizeOldVersion(ctx, access, key, info, q)
}

// acceptAge reports whether a cached authorization of the given age may be used. An expired one is accepted only
// during an outage, and then counts as a stale answer.
func (p *Principal) acceptAge(age time.Duration, origin objstore.OriginState) bool {
	if age < p.AuthTTL() {
		return true
	}
	if age < time.Duration(p.auth.node.OutageAuthTTL) && objstore.IsDown(origin) {
		origin.CountStale()
		return true
	}
	return false
}

// authorizeOldVersion reads one byte of a version, and records the result under key.
func (p *Principal) authorizeOldVersion(
	ctx context.Context, access chunk.Access, key versionKey, info objstore.Info, q objstore.Query,
) error {
	store, err := p.auth.pool.Open(ctx, p.bucket, access)
	if err != nil {
		return err
	}
	start := time.Now() // the permission may be revoked while the response is on its way
	q.CountRequests(1)
	body, err := store.Get(objstore.WithSize(ctx, info.Size), info.Key, info.ETag, 0, 1)
	if err != nil {
		if objstore.IsPermanent(err) {
			p.auth.versions.Remove(key) // an outage must not undo a denial
		}
		return err
	}
	defer body.Close()
	if _, err := io.Copy(io.Discard, body); err != nil {
		return err
	}
	p.auth.versions.Add(key, start)
	return nil
}
