// Package rpc carries the gRPC services that cluster members offer each other.
//
// A package defines its service in a .proto file, registers it on the node's [Endpoint] and calls
// it with the generated client:
//
//	warmpb.RegisterTargetsServer(endpoint, service)
//	resp, err := warmpb.NewTargetsClient(endpoint.Conn(member)).Get(ctx, req, rpc.Timeout(time.Second))
//
// Calls share the authenticated connections of the peer port. Calls to the local member skip the
// network, so callers treat all members alike. A method takes one request and returns one response
// or a stream of them. Handlers must validate their requests and return when their context is done.
package rpc

import (
	"context"
	"errors"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
	"github.com/shardwell/shardwell/peer/rpc/rpcpb"
)

var errClosed = errors.New("node is shutting down")

// A ConnFunc returns the connection to a member, or an error if the member is not available. It
// must not block.
type ConnFunc func(member string) (grpc.ClientConnInterface, error)

// An Endpoint sends and serves the calls of one member. It is safe for concurrent use.
type Endpoint struct {
	self   string
	conn   ConnFunc
	closed context.Context
	cancel context.CancelFunc

	mu      sync.Mutex
	methods map[string]func(grpc.ServerStream) error // by full name, "/package.Service/Method"
	running sync.WaitGroup                           // incremented under mu, and only before Close
}

// NewEndpoint returns the endpoint of the member with ID self.
func NewEndpoint(self string, conn ConnFunc) *Endpoint {
	e := &Endpoint{self: self, conn: conn, methods: make(map[string]func(grpc.ServerStream) error)}
	e.closed, e.cancel = context.WithCancel(context.Background())
	rpcpb.RegisterFanoutServer(e, fanoutServer{endpoint: e})
	return e
}

// Self returns the ID of the local member.
func (e *Endpoint) Self() string { return e.self }

// RegisterService implements [grpc.ServiceRegistrar]. It may be called while the endpoint is
// serving, and replaces an earlier registration of the service.
func (e *Endpoint) RegisterService(desc *grpc.ServiceDesc, impl any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	prefix := "/" + desc.ServiceName + "/"
	for _, method := range desc.Methods {
		e.methods[prefix+method.MethodName] = func(stream grpc.ServerStream) error {
			resp, err := method.Handler(impl, stream.Context(), stream.RecvMsg, nil)
			if err != nil {
				return err
			}
			return stream.SendMsg(resp)
		}
	}
	for _, method := range desc.Streams {
		e.methods[prefix+method.StreamName] = func(stream grpc.ServerStream) error {
			return method.Handler(impl, stream)
		}
	}
}

// ServerOption returns an option that makes a gRPC server pass calls for unregistered services to the endpoint. The
// server must authenticate its clients.
func (e *Endpoint) ServerOption() grpc.ServerOption {
	return grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		// The early header lets the caller tell a slow handler from an unresponsive member.
		if err := stream.SendHeader(nil); err != nil {
			return err
		}
		method, _ := grpc.MethodFromServerStream(stream)
		return e.dispatch(method, stream)
	})
}

// Close cancels running handlers, waits for them to return and rejects further requests.
func (e *Endpoint) Close() {
	e.mu.Lock()
	e.cancel()
	e.mu.Unlock()
	e.running.Wait()
}

// dispatch runs the handler of a method and returns its error as a gRPC status.
func (e *Endpoint) dispatch(method string, stream grpc.ServerStream) error {
	e.mu.Lock()
	if e.closed.Err() != nil {
		e.mu.Unlock()
		return status.Error(codes.Unavailable, errClosed.Error())
	}
	handle := e.methods[method]
	e.running.Add(1)
	e.mu.Unlock()
	defer e.running.Done()
	if handle == nil {
		return status.Errorf(codes.Unimplemented, "unknown method %.128q", method)
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	stop := context.AfterFunc(e.closed, func() { cancel(errClosed) })
	defer stop()
	return rpcerr.Encode(handle(handlerStream{ServerStream: stream, ctx: ctx}))
}

// A handlerStream is a stream whose context also ends when the endpoint closes.
type handlerStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s handlerStream) Context() context.Context { return s.ctx }
