package objstore

import (
	"context"
	"time"
)

// A Presigner is a store that can sign a request in advance, so that a node without the credentials can send it.
//
// Each method returns a secret URL that lets its holder make the request for ttl, which must be between one second and
// seven days. No method contacts the origin. An anonymous S3 store returns [ErrCredentials]. Otherwise, the error is
// [errors.ErrUnsupported] if the identity cannot sign such a request.
type Presigner interface {
	// Presign signs a GET of any range of key at the version etag.
	Presign(ctx context.Context, key, etag string, ttl time.Duration) (string, error)
	// PresignHead signs a HEAD of key.
	PresignHead(ctx context.Context, key string, ttl time.Duration) (string, error)
	// PresignList signs the request for one page of a listing.
	PresignList(ctx context.Context, req ListRequest, ttl time.Duration) (string, error)
}
