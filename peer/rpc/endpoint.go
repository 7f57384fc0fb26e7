package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/peer/peerpb"
)

var errClosed = errors.New("node is shutting down")

// A ConnFunc returns the connection to a member, or an error if the member is not available. It
// must not block.
type ConnFunc func(member string) (grpc.ClientConnInterface, error)

type handler func(ctx context.Context, body []byte, send func([]byte) error) error

// An Endpoint sends and serves the calls of one member. It is safe for concurrent use.
type Endpoint struct {
	self   string
	conn   ConnFunc
	closed context.Context
	cancel context.CancelFunc

	mu       sync.Mutex
	handlers map[string]handler
	running  sync.WaitGroup // incremented under mu, and only before Close
}

// NewEndpoint returns the endpoint of the member with ID self.
func NewEndpoint(self string, conn ConnFunc) *Endpoint {
	e := &Endpoint{self: self, conn: conn, handlers: make(map[string]handler)}
	e.closed, e.cancel = context.WithCancel(context.Background())
	return e
}

// Self returns the ID of the local member.
func (e *Endpoint) Self() string { return e.self }

// Register serves the endpoint's methods on s, which must authenticate its clients.
func (e *Endpoint) Register(s grpc.ServiceRegistrar) {
	peerpb.RegisterControlServer(s, service{endpoint: e})
}

// Close cancels running handlers, waits for them to return and rejects further requests.
func (e *Endpoint) Close() {
	e.mu.Lock()
	e.cancel()
	e.mu.Unlock()
	e.running.Wait()
}

// invoke sends one request. It calls accepted when the member has received it.
func (e *Endpoint) invoke(ctx context.Context, member, method string, body []byte, accepted func(), receive func([]byte) error) error {
	if member == e.self {
		accepted()
		return e.serve(ctx, method, body, receive)
	}
	conn, err := e.conn(member)
	if err != nil {
		return err
	}
	stream, err := peerpb.NewControlClient(conn).Invoke(withSize(ctx, len(body)), &peerpb.InvokeRequest{Method: method, Body: body})
	if err != nil {
		return errors.New(status.Convert(err).Message())
	}
	_, _ = stream.Header() // Recv reports any error
	accepted()
	for {
		resp, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return errors.New(status.Convert(err).Message())
		}
		if err := receive(resp.GetBody()); err != nil {
			return err
		}
	}
}

func (e *Endpoint) serve(ctx context.Context, method string, body []byte, send func([]byte) error) error {
	e.mu.Lock()
	if e.closed.Err() != nil {
		e.mu.Unlock()
		return errClosed
	}
	handle := e.handlers[method]
	e.running.Add(1)
	e.mu.Unlock()
	defer e.running.Done()
	if handle == nil {
		return fmt.Errorf("unknown method %.64q", method)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(e.closed, func() { cancel(errClosed) })()
	return handle(ctx, body, send)
}

type service struct {
	peerpb.UnimplementedControlServer
	endpoint *Endpoint
}

func (s service) Invoke(req *peerpb.InvokeRequest, out grpc.ServerStreamingServer[peerpb.InvokeResponse]) error {
	if err := out.SendHeader(nil); err != nil {
		return err
	}
	return s.endpoint.serve(out.Context(), req.GetMethod(), req.GetBody(), func(body []byte) error {
		return out.Send(&peerpb.InvokeResponse{Body: body})
	})
}
