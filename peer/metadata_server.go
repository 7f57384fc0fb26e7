package peer

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/peerpb"
	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
)

var errMalformed = status.Error(codes.InvalidArgument, "malformed message")

// metadataService serves the metadata requests of other members.
type metadataService struct {
	peerpb.UnimplementedPeerServer
	cfg ServerConfig
}

// parseQuery validates the fields that all metadata requests share.
func parseQuery(
	b *peerpb.Bucket, maxAge int64, hops uint32, identity, presigned string,
) (chunk.Access, objstore.Query, error) {
	access := chunk.Access{Identity: chunk.Identity(identity), Presigned: chunk.NewPresignedURL(presigned)}
	if !access.Identity.Valid() || len(presigned) > chunk.MaxPresignedURLBytes || (presigned != "" && identity == "") {
		return access, objstore.Query{}, status.Error(codes.InvalidArgument, "malformed identity")
	}
	if hops < 1 || hops > chunk.MaxHops || maxAge < 0 || len(b.GetOrigin()) > chunk.MaxOriginBytes ||
		len(b.GetName()) > chunk.MaxBucketBytes {
		return access, objstore.Query{}, errMalformed
	}
	return access, objstore.Query{
		Bucket: bucketIn(b), MaxAge: time.Duration(maxAge), Hops: int(hops), Requests: new(atomic.Int64),
	}, nil
}

// originUnreachable reports whether the requester should try another member.
func (s *metadataService) originUnreachable(q objstore.Query) bool {
	return s.cfg.OriginHealth != nil && s.cfg.OriginHealth.Unreachable(q.Bucket)
}

// encodeOriginError returns the status for an origin error of the given age. If the requester has
// given up, the error says nothing about the origin.
func encodeOriginError(ctx context.Context, q objstore.Query, err error, age time.Duration) error {
	if ctx.Err() != nil {
		return status.FromContextError(ctx.Err()).Err()
	}
	return rpcerr.Encode(err, &peerpb.ErrorAge{AgeNanos: int64(age), OriginRequests: q.Requests.Load()})
}

// maxResponseMargin is the part of a request's deadline that is reserved for the response.
const maxResponseMargin = 500 * time.Millisecond

// withResponseMargin returns a context that expires shortly before ctx, which leaves time to tell the requester the
// cause of a timeout.
func withResponseMargin(ctx context.Context) (context.Context, context.CancelFunc) {
	end, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, end.Add(-min(maxResponseMargin, time.Until(end)/10)))
}

func (s *metadataService) Head(ctx context.Context, r *peerpb.HeadRequest) (*peerpb.HeadReply, error) {
	s.cfg.Stats.CallsServed.Add(1)
	access, q, err := parseQuery(r.Bucket, r.MaxAgeNanos, r.Hops, r.Identity, r.PresignedUrl)
	if err != nil || len(r.Key) > chunk.MaxKeyBytes {
		return nil, errMalformed
	}
	if s.originUnreachable(q) {
		return nil, encodeOriginError(ctx, q, chunk.ErrOriginUnreachable, 0)
	}
	originCtx, cancel := withResponseMargin(ctx)
	defer cancel()
	info, age, err := s.cfg.Metadata.Head(originCtx, access, q, string(r.Key))
	if err != nil {
		return nil, encodeOriginError(ctx, q, err, age)
	}
	return &peerpb.HeadReply{Info: infoOut(info), AgeNanos: int64(age), OriginRequests: q.Requests.Load()}, nil
}

func (s *metadataService) ListPage(ctx context.Context, r *peerpb.ListPageRequest) (*peerpb.ListPageReply, error) {
	s.cfg.Stats.CallsServed.Add(1)
	access, q, err := parseQuery(r.Bucket, r.MaxAgeNanos, r.Hops, r.Identity, r.PresignedUrl)
	if err != nil || len(r.Prefix) > chunk.MaxKeyBytes || r.Limit > 1<<20 {
		return nil, errMalformed
	}
	if s.originUnreachable(q) {
		return nil, encodeOriginError(ctx, q, chunk.ErrOriginUnreachable, 0)
	}
	originCtx, cancel := withResponseMargin(ctx)
	defer cancel()
	page, age, err := s.cfg.Metadata.List(originCtx, access, q, objstore.ListRequest{
		Prefix: string(r.Prefix), Delimiter: r.Delimiter, Token: string(r.Token), Limit: int(r.Limit)})
	if err != nil {
		return nil, encodeOriginError(ctx, q, err, age)
	}
	reply := pageOut(page)
	reply.AgeNanos = int64(age)
	reply.OriginRequests = q.Requests.Load()
	return reply, nil
}
