package rpc

import (
	"bytes"
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/peer/peerpb"
)

// A Method is a remote procedure with request type Req and response type Resp.
type Method[Req, Resp any] struct {
	// Name identifies the method on the wire, by convention "package.Verb".
	Name string
	// Timeout bounds the wait for each response message. It must be positive.
	Timeout time.Duration
	// AckTimeout is how long Gather waits for a member to accept the call. The default is 2 s.
	AckTimeout time.Duration
}

// Handle registers the handler of a method with a single response.
func (m Method[Req, Resp]) Handle(e *Endpoint, handle func(context.Context, Req) (Resp, error)) {
	m.HandleStream(e, func(ctx context.Context, req Req, send func(Resp) error) error {
		resp, err := handle(ctx, req)
		if err != nil {
			return err
		}
		return send(resp)
	})
}

// HandleStream registers the handler of a method with a stream of responses. The handler must not
// call send concurrently, and must return when its context is done.
func (m Method[Req, Resp]) HandleStream(e *Endpoint, handle func(ctx context.Context, req Req, send func(Resp) error) error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.handlers[m.Name] = func(ctx context.Context, body []byte, send func([]byte) error) error {
		req, err := decode[Req](body)
		if err != nil {
			return err
		}
		return handle(ctx, req, func(resp Resp) error {
			body, err := encode(resp)
			if err != nil {
				return err
			}
			return send(body)
		})
	}
}

// Call invokes the method on the member with the given ID. Only the text of a remote handler's
// error is preserved.
func (m Method[Req, Resp]) Call(ctx context.Context, e *Endpoint, member string, req Req) (Resp, error) {
	return m.call(ctx, e, member, req, m.Timeout)
}

func (m Method[Req, Resp]) call(ctx context.Context, e *Endpoint, member string, req Req, ack time.Duration) (resp Resp, err error) {
	err = m.stream(ctx, e, member, req, ack, func(r Resp) error {
		resp = r
		return nil
	})
	return resp, err
}

// Stream invokes the method on a member and passes each response to receive, in order. An error
// from receive cancels the call.
func (m Method[Req, Resp]) Stream(ctx context.Context, e *Endpoint, member string, req Req, receive func(Resp) error) error {
	return m.stream(ctx, e, member, req, m.Timeout, receive)
}

func (m Method[Req, Resp]) stream(ctx context.Context, e *Endpoint, member string, req Req, ack time.Duration, receive func(Resp) error) error {
	body, err := encode(req)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watchdog := time.AfterFunc(ack, func() { cancel(ErrNoResponse) })
	defer watchdog.Stop()
	progress := func() { watchdog.Reset(m.Timeout) }
	err = e.invoke(ctx, member, m.Name, body, progress, func(body []byte) error {
		progress()
		resp, err := decode[Resp](body)
		if err != nil {
			return err
		}
		return receive(resp)
	})
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return fmt.Errorf("member %s: %w", member, err)
}

// Gather invokes the method on several members and returns a response or an error for each, keyed
// by member ID. It gives up on a member that does not accept the call within AckTimeout, so a
// frozen member costs much less than the method's timeout.
//
// The cost is linear in len(members). Use Gather for operator commands, not for events that occur
// on every node; package gossip serves those.
func (m Method[Req, Resp]) Gather(ctx context.Context, e *Endpoint, members []string, req Req) (map[string]Resp, map[string]error) {
	responses, failures := make(map[string]Resp), make(map[string]error)
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(gatherConcurrency)
	for _, member := range members {
		group.Go(func() error {
			resp, err := m.call(ctx, e, member, req, cmp.Or(m.AckTimeout, defaultAckTimeout))
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failures[member] = err
			} else {
				responses[member] = resp
			}
			return nil
		})
	}
	_ = group.Wait() // errors are in failures
	return responses, failures
}

// A bulk message encodes itself, which saves the copies that gob makes of large fields.
type (
	bulkEncoder interface{ EncodeRPC() []byte }
	bulkDecoder interface{ DecodeRPC(body []byte) error } // may retain body
)

func encode(v any) ([]byte, error) {
	if m, ok := v.(bulkEncoder); ok {
		return m.EncodeRPC(), nil
	}
	var buf bytes.Buffer
	err := gob.NewEncoder(&buf).Encode(v)
	return buf.Bytes(), err
}

func decode[T any](body []byte) (v T, err error) {
	if m, ok := any(&v).(bulkDecoder); ok {
		err = m.DecodeRPC(body)
	} else {
		err = gob.NewDecoder(bytes.NewReader(body)).Decode(&v)
	}
	if err != nil {
		return v, fmt.Errorf("malformed message: %w", err)
	}
	return v, nil
}

type handler func(ctx context.Context, body []byte, send func([]byte) error) error

// Register serves the endpoint's methods on s, which must authenticate its clients.
func (e *Endpoint) Register(s grpc.ServiceRegistrar) {
	peerpb.RegisterControlServer(s, service{endpoint: e})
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
