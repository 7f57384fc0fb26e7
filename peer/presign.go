package peer

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// presignTTL is the lifetime of a presigned URL: about a minute for the request, plus clock skew.
const presignTTL = 5 * time.Minute

// presign returns a copy of the access a with a fresh presigned URL. It returns the access unchanged if this node lacks
// the identity's credentials or signing fails.
func (p *Peers) presign(
	ctx context.Context, b objstore.Bucket, a chunk.Access, sign func(objstore.Presigner) (string, error),
) chunk.Access {
	if a.Identity == "" || a.Identity == chunk.NodeIdentity || a.Identity == chunk.Anonymous || p.cfg.Presigner == nil {
		return a
	}
	by, ok := p.cfg.Presigner(ctx, b, a.Identity)
	if !ok {
		return a
	}
	url, err := sign(by)
	if errors.Is(err, errors.ErrUnsupported) {
		return a
	}
	if err != nil {
		p.cfg.Logger.Info("cannot presign request", "bucket", b.Name, "error", err)
		return a
	}
	p.stats.PresignedURLs.Add(1)
	return chunk.Access{Identity: a.Identity, Presigned: chunk.NewPresignedURL(url)}
}

// levelOfFailure returns the log level of a peer's error. A peer without a tenant's credentials refuses
// every request that the tenant cannot presign.
func levelOfFailure(err error) slog.Level {
	if errors.Is(err, objstore.ErrCredentials) {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}
