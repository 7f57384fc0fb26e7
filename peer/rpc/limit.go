package rpc

import (
	"context"
	"strconv"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// metaSize is the metadata key for the size of a request in bytes. gRPC buffers a whole
	// message before a handler can see it, so callers declare the size in advance.
	metaSize = "shardwell-size"
	// callBytes estimates the goroutine and the stream state of a call.
	callBytes = 16 << 10
	// requestCopies counts the receive buffer, the protobuf message and the decoded request.
	requestCopies = 3
	// minLimitBytes leaves space for a request of 16 MiB, the largest that members send.
	minLimitBytes = 64 << 20
	// reserveDivisor reserves this fraction of the limit for small requests, such as metadata lookups.
	reserveDivisor = 8
)

func withSize(ctx context.Context, n int) context.Context {
	return metadata.AppendToOutgoingContext(ctx, metaSize, strconv.Itoa(n))
}

// DeclareSize is a [grpc.UnaryClientInterceptor] that sends the request's size for a [Limiter].
func DeclareSize(ctx context.Context, method string, req, resp any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	return invoke(withSize(ctx, proto.Size(req.(proto.Message))), method, req, resp, conn, opts...)
}

// A Limiter bounds the memory of the requests that a server has in progress on all connections. It
// trusts the sizes that members declare. It is safe for concurrent use.
type Limiter struct {
	limit int64
	used  atomic.Int64
}

// NewLimiter returns a Limiter of limitBytes, but at least 64 MiB.
func NewLimiter(limitBytes int64) *Limiter { return &Limiter{limit: max(limitBytes, minLimitBytes)} }

// Admit reserves memory for a call until ctx is done, or returns codes.ResourceExhausted. It does
// not wait, because handlers on different members call each other and could deadlock.
func (l *Limiter) Admit(ctx context.Context, header metadata.MD) error {
	var size uint64
	for _, text := range header.Get(metaSize) {
		size, _ = strconv.ParseUint(text, 10, 32) // zero if malformed, the maximum if too large
	}
	cost, limit := callBytes+requestCopies*int64(size), l.limit
	if size > callBytes {
		limit -= limit / reserveDivisor
	}
	for {
		used := l.used.Load()
		if used+cost > limit {
			return status.Error(codes.ResourceExhausted, "too many requests in progress: retry, or raise the member's --memory")
		}
		if l.used.CompareAndSwap(used, used+cost) {
			context.AfterFunc(ctx, func() { l.used.Add(-cost) })
			return nil
		}
	}
}
