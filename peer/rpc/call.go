package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
)

const (
	// gatherConcurrency bounds the connection handshakes that one Gather or GatherAll starts at a time.
	gatherConcurrency = 64
	// defaultAckTimeout covers a TLS handshake with a retransmitted SYN.
	defaultAckTimeout = 2 * time.Second
	// defaultTimeout suits a handler that does not wait for a disk, an origin or another member.
	defaultTimeout = 5 * time.Second
)

// ErrNoResponse reports that a member did not respond in time.
var ErrNoResponse = errors.New("no response")

type timeoutOption struct {
	grpc.EmptyCallOption
	timeout time.Duration
}

type ackTimeoutOption struct {
	grpc.EmptyCallOption
	timeout time.Duration
}

// Timeout bounds the wait for each response message of a call. The default is 5 s.
func Timeout(d time.Duration) grpc.CallOption { return timeoutOption{timeout: d} }

// AckTimeout bounds the wait for a member to accept a call. The default is 2 s within [Gather],
// and the call's [Timeout] otherwise.
func AckTimeout(d time.Duration) grpc.CallOption { return ackTimeoutOption{timeout: d} }

// timeouts holds the values of [Timeout] and [AckTimeout].
type timeouts struct {
	timeout    time.Duration
	ackTimeout time.Duration // zero for timeout
}

// timeoutsOf applies opts to the default timeout and the given acknowledgment timeout.
func timeoutsOf(ackTimeout time.Duration, opts []grpc.CallOption) timeouts {
	t := timeouts{timeout: defaultTimeout, ackTimeout: ackTimeout}
	for _, opt := range opts {
		switch opt := opt.(type) {
		case timeoutOption:
			t.timeout = opt.timeout
		case ackTimeoutOption:
			t.ackTimeout = opt.timeout
		}
	}
	return t
}

// Conn returns a connection to the member with the given ID, which may be the local member. The connection is cheap to
// create and need not be closed.
//
// A call fails with the handler's error, with [ErrNoResponse] after a timeout, or with the cause of
// its context. The error names the member. A caller that abandons a stream must cancel its context.
func (e *Endpoint) Conn(member string) grpc.ClientConnInterface {
	return memberConn{endpoint: e, member: member}
}

// Gather runs call once for each member, concurrently, and passes it a connection to that member. It returns the
// responses and the errors, keyed by member ID. It gives up on a member that does not accept the call within
// [AckTimeout], so it does not wait the full [Timeout] for a frozen member.
//
// Gather connects to every listed member, so use it only for a few, such as the holders of replicas. Use [GatherAll]
// for operator commands to the whole cluster, and package replicated for events that can arise on every node.
func Gather[Resp any](
	e *Endpoint, members []string, call func(grpc.ClientConnInterface) (Resp, error),
) (map[string]Resp, map[string]error) {
	responses := make(map[string]Resp)
	failures := make(map[string]error)
	var mu sync.Mutex
	var group errgroup.Group
	group.SetLimit(gatherConcurrency)
	for _, member := range members {
		group.Go(func() error {
			resp, err := call(memberConn{endpoint: e, member: member, ackTimeout: defaultAckTimeout})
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

type memberConn struct {
	endpoint   *Endpoint
	member     string
	ackTimeout time.Duration // zero for the call's timeout
}

func (m memberConn) Invoke(ctx context.Context, method string, req, resp any, opts ...grpc.CallOption) error {
	c := m.newCall(ctx, &grpc.StreamDesc{}, method, opts)
	defer c.cancel(nil)
	if err := c.SendMsg(req); err != nil {
		return err
	}
	return c.RecvMsg(resp)
}

func (m memberConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	if desc.ClientStreams {
		return nil, fmt.Errorf("%s: the size of a stream of requests cannot be declared", method)
	}
	return m.newCall(ctx, desc, method, opts), nil
}

func (m memberConn) newCall(ctx context.Context, desc *grpc.StreamDesc, method string, opts []grpc.CallOption) *call {
	c := &call{endpoint: m.endpoint, member: m.member, desc: desc, method: method, opts: opts}
	c.timeouts = timeoutsOf(m.ackTimeout, opts)
	c.ctx, c.cancel = context.WithCancelCause(ctx)
	return c
}

// A call is the client side of one RPC. It starts in SendMsg, when the request's size is known.
type call struct {
	timeouts
	endpoint *Endpoint
	member   string
	desc     *grpc.StreamDesc
	method   string
	opts     []grpc.CallOption
	ctx      context.Context
	cancel   context.CancelCauseFunc

	receive func(resp any) error // set by SendMsg
}

// SendMsg sends the request and waits until the member has accepted it.
func (c *call) SendMsg(req any) error {
	start := c.startRemote
	if c.member == c.endpoint.self {
		start = c.startLocal
	}
	return c.await(cmp.Or(c.ackTimeout, c.timeout), func() error { return start(req.(proto.Message)) })
}

// RecvMsg receives the next response. It returns io.EOF at the end of a stream.
func (c *call) RecvMsg(resp any) error {
	return c.await(c.timeout, func() error { return c.receive(resp) })
}

func (c *call) Context() context.Context     { return c.ctx }
func (c *call) CloseSend() error             { return nil }
func (c *call) Header() (metadata.MD, error) { return nil, nil }
func (c *call) Trailer() metadata.MD         { return nil }

// await runs one step of the call under a timeout. An error ends the call.
func (c *call) await(timeout time.Duration, step func() error) error {
	watchdog := time.AfterFunc(timeout, func() { c.cancel(ErrNoResponse) })
	err := step()
	watchdog.Stop()
	if err == nil {
		return nil
	}
	defer c.cancel(nil)
	if deadline, ok := c.ctx.Deadline(); ok && !time.Now().Before(deadline) {
		<-c.ctx.Done() // the member can notice the deadline before the context's own timer fires
	}
	switch {
	case errors.Is(err, io.EOF):
		return io.EOF
	case c.ctx.Err() != nil:
		err = context.Cause(c.ctx)
	default:
		err = rpcerr.Decode(err)
	}
	return fmt.Errorf("member %s: %w", c.member, err)
}

func (c *call) startRemote(req proto.Message) error {
	conn, err := c.endpoint.conn(c.member)
	if err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	stream, err := conn.NewStream(withSize(c.ctx, proto.Size(req)), c.desc, c.method, c.opts...)
	if err != nil {
		return err
	}
	err = stream.SendMsg(req)
	if err != nil && !errors.Is(err, io.EOF) { // after io.EOF, RecvMsg reports the cause
		return err
	}
	_, _ = stream.Header() // RecvMsg reports any error
	c.receive = stream.RecvMsg
	return nil
}
