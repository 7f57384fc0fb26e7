package rpc

import (
	"context"
	"strconv"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/base/budget"
)

const (
	// metaSize is the metadata key for the size of a request in bytes. gRPC buffers a whole
	// message before a handler can see it, so callers declare the size in advance.
	metaSize = "shardwell-size"
	// callBytes estimates the goroutine and the stream state of a call.
	callBytes = 16 << 10
	// requestCopies counts the receive buffer, the protobuf message and the decoded request.
	requestCopies = 3
	// marginDivisor keeps this fraction of the node's memory budget, half of its reserve, for small
	// requests such as metadata lookups.
	marginDivisor = 32
)

func withSize(ctx context.Context, n int) context.Context {
	return metadata.AppendToOutgoingContext(ctx, metaSize, strconv.Itoa(n))
}

// DeclareSize is a [grpc.UnaryClientInterceptor] that adds the request's size to the call's metadata, where the
// server's [Limiter] reads it. It returns the error from invoke unchanged.
func DeclareSize(
	ctx context.Context, method string, req, resp any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	return invoke(withSize(ctx, proto.Size(req.(proto.Message))), method, req, resp, conn, opts...)
}

// A Limiter bounds the total memory that a server uses for requests in progress, across all connections. It trusts the
// sizes that members declare. It is safe for concurrent use.
type Limiter struct {
	budget *budget.Budget
	memory *budget.Account
}

// NewLimiter returns a Limiter that charges memory to b, under the name [budget.System]. If b is nil, there is no
// limit.
func NewLimiter(b *budget.Budget) *Limiter {
	return &Limiter{budget: b, memory: b.Open(budget.System).Account(budget.Memory)}
}

// Admit reserves memory for a call until ctx is done, or fails with codes.ResourceExhausted. It does not
// wait, because handlers on different members call each other and could deadlock.
func (l *Limiter) Admit(ctx context.Context, header metadata.MD) error {
	var size uint64
	for _, text := range header.Get(metaSize) {
		size, _ = strconv.ParseUint(text, 10, 32) // zero if malformed, the maximum if too large
	}
	cost := callBytes + requestCopies*int64(size)
	var margin int64
	if size > callBytes {
		_, limit := l.budget.Usage(budget.Memory)
		margin = limit / marginDivisor
	}
	if !l.memory.Charge(cost + margin) {
		return status.Error(codes.ResourceExhausted,
			"too many requests in progress: retry, or raise the member's --memory")
	}
	if margin > 0 {
		l.memory.Release(margin)
	}
	context.AfterFunc(ctx, func() { l.memory.Release(cost) })
	return nil
}
