package objstore

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A Bucket identifies an object store bucket, a Hugging Face Hub repository or a directory origin. It also selects a
// cache scope, which determines who may read the cached data. There are two kinds of scope:
//
//   - The private scope holds only data that was fetched with the node's own credentials. The node may read this data
//     without asking the origin.
//   - A shared scope holds data that was fetched with any credentials. The origin must authorize every reader.
//
// The scope is encoded in the Origin field, so it is part of every cache key.
type Bucket struct {
	Origin string // canonical endpoint URL, followed by "#shared" or "#shared-GROUP" in a shared scope
	Name   string // "" for a directory origin
}

// BucketOf returns the bucket that contains obj.
func BucketOf(obj chunk.Object) Bucket { return Bucket{obj.Origin, obj.Bucket} }

// IsHub reports whether b is a revision of a Hugging Face repository.
func (b Bucket) IsHub() bool { return chunk.IsHubOrigin(b.Origin) }

// IsObjectStore reports whether b is in an object store, which has flat keys and its own credentials.
func (b Bucket) IsObjectStore() bool { return b.Name != "" && !b.Traits().Commits }

// IsS3 reports whether b is in an object store with the S3 protocol.
func (b Bucket) IsS3() bool { return b.IsObjectStore() && b.Scheme() == chunk.SchemeS3 }

// Scheme returns the scheme of the URIs of b, such as "s3".
func (b Bucket) Scheme() string { return chunk.Scheme(b.Origin) }

const sharedSuffix = "#shared"

// Shared returns b in the shared scope. A directory origin has no shared scope and is returned unchanged.
func (b Bucket) Shared() Bucket { return b.SharedWith("") }

// SharedWith returns b in the shared scope of the named group. Each group's cached data is separate from all other
// scopes. The empty group selects the same scope as [Bucket.Shared].
func (b Bucket) SharedWith(group string) Bucket {
	if b.Name != "" {
		b.Origin = Endpoint(b.Origin) + strings.TrimSuffix(sharedSuffix+"-"+group, "-")
	}
	return b
}

// IsShared reports whether b is in a shared scope.
func (b Bucket) IsShared() bool { return b.Name != "" && strings.Contains(b.Origin, sharedSuffix) }

// SameName reports whether b and other have the same URI, and are either both shared or both private. It ignores the
// endpoint, which is not part of a URI.
func (b Bucket) SameName(other Bucket) bool {
	return b == other ||
		(b.Name != "" && b.Name == other.Name && b.Scheme() == other.Scheme() && b.IsShared() == other.IsShared())
}

// Endpoint returns the endpoint URL of a [Bucket.Origin], by removing the suffix that names a shared scope.
func Endpoint(origin string) string {
	if strings.HasPrefix(origin, "file:") { // a path may contain the suffix
		return origin
	}
	endpoint, _, _ := strings.Cut(origin, sharedSuffix)
	return endpoint
}

// Object returns the object version in b that info describes.
func (b Bucket) Object(info Info) chunk.Object {
	return chunk.Object{Origin: b.Origin, Bucket: b.Name, Key: info.Key, ETag: info.ETag, Size: info.Size}
}

// BackgroundIdentity returns the identity to use for background work on obj. The result is [chunk.NodeIdentity] in the
// private scope. In a shared scope it is [chunk.NoIdentity], because the node's credentials must not fetch an object
// that a tenant may have chosen.
func BackgroundIdentity(obj chunk.Object) chunk.Identity {
	if BucketOf(obj).IsShared() {
		return chunk.NoIdentity
	}
	return chunk.NodeIdentity
}

// Origins opens buckets.
type Origins interface {
	// Open returns a store that reads b with the credentials of a.Identity. There is no default identity. If this node
	// lacks the credentials, the store uses the URL in a.Presigned, and can make only the presigned request.
	//
	// Open returns [ErrInvalid] if the origin is not configured, and [ErrCredentials] if this node can use neither the
	// identity nor the URL.
	Open(ctx context.Context, b Bucket, a chunk.Access) (Store, error)
}

// A Query holds the parameters common to all [Metadata] requests.
type Query struct {
	Bucket Bucket
	// MaxAge is the maximum age of a cached response, measured from when the origin was queried. If MaxAge is zero, the
	// response must come from an origin request that starts after the call.
	MaxAge time.Duration
	// AllowStale permits a response older than MaxAge while the origin is down; see [OriginState].
	// Such a response never reports a key as missing, but a listing may lack newer keys.
	AllowStale bool
	// Direct makes this node query the origin itself, instead of asking the node that owns the key or prefix.
	Direct bool
	// ShowArriving turns off [HideArriving], for a caller that applies it later.
	ShowArriving bool
	// KeepsDirs makes this node cache a recursive listing of one page as the listing of each directory in it too.
	KeepsDirs bool
	// Hops counts the nodes that have forwarded the query.
	Hops int
	// Requests, if not nil, counts the origin requests that this query causes on any node. It does not count retries,
	// or requests that another query had already started.
	Requests *atomic.Int64
}

// CountRequests adds n to q.Requests, if that is set.
func (q Query) CountRequests(n int64) {
	if q.Requests != nil {
		q.Requests.Add(n)
	}
}

// A Refresh selects cached metadata to discard: that of the keys under Prefix, in all buckets with the name of Bucket.
type Refresh struct {
	Bucket Bucket
	Prefix string
	// SparesNode keeps the metadata that was fetched with the nodes' credentials. A tenant must not take that from the
	// mounts that would need it in an outage.
	SparesNode bool
}

// Metadata serves object metadata to one requester. It returns the same error classes as [Store].
// Callers must not modify a response.
type Metadata interface {
	// Head returns the current version of key and the age of the response. An [ErrNotExist]
	// response also has an age.
	Head(ctx context.Context, q Query, key string) (Info, time.Duration, error)
	// List returns one page of a listing and its age.
	List(ctx context.Context, q Query, req ListRequest) (Page, time.Duration, error)
}

// A MetadataSource serves object metadata from a cache, a peer or the origin. Unlike [Metadata], it takes the requester
// as an argument. It never shares a response between identities.
type MetadataSource interface {
	Head(ctx context.Context, a chunk.Access, q Query, key string) (Info, time.Duration, error)
	List(ctx context.Context, a chunk.Access, q Query, req ListRequest) (Page, time.Duration, error)
}

// MetadataAs binds source to a requester. It calls identity for each request, because credentials
// can be rotated. Its listings omit the directories that are arriving; see [HideArriving].
func MetadataAs(source MetadataSource, identity func() chunk.Identity) Metadata {
	return boundMetadata{source, identity}
}

type boundMetadata struct {
	source   MetadataSource
	identity func() chunk.Identity
}

func (m boundMetadata) Head(ctx context.Context, q Query, key string) (Info, time.Duration, error) {
	return m.source.Head(ctx, chunk.Access{Identity: m.identity()}, q, key)
}

func (m boundMetadata) List(ctx context.Context, q Query, req ListRequest) (Page, time.Duration, error) {
	var oldest time.Duration
	list := func(ctx context.Context, req ListRequest) (Page, error) {
		page, age, err := m.source.List(ctx, chunk.Access{Identity: m.identity()}, q, req)
		oldest = max(oldest, age)
		return page, err
	}
	if !q.ShowArriving {
		list = HideArriving(q.Bucket, list, list)
	}
	page, err := list(ctx, req)
	return page, oldest, err
}
