package rpc

import (
	"context"
	"errors"
	"slices"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/shardwell/shardwell/peer/rpc/rpcpb"
)

// GatherAll calls a unary method with the same request on each of the members, which must be distinct.
// It returns a response or an error for each, keyed by member ID, and applies timeouts as [Gather] does.
//
// It suits calls to the whole cluster. If there are more than 64 members, it divides them into at most 64 groups, and
// asks one member of each group to call the rest in the same way. If that member fails, the next one takes over, so the
// method must be idempotent. An error that passes through another member keeps its text but not its type.
func GatherAll[Resp any, P interface {
	*Resp
	proto.Message
}](
	ctx context.Context, e *Endpoint, members []string, method string, req proto.Message, opts ...grpc.CallOption,
) (map[string]*Resp, map[string]error) {
	responses := make(map[string]*Resp)
	failures := make(map[string]error)
	GatherEach[Resp, P](ctx, e, members, method, req, func(member string, resp *Resp, err error) {
		if err != nil {
			failures[member] = err
		} else {
			responses[member] = resp
		}
	}, opts...)
	return responses, failures
}

// GatherEach is like [GatherAll], but passes each result to receive, one at a time, and keeps none in memory. The
// response is valid only if the error is nil.
func GatherEach[Resp any, P interface {
	*Resp
	proto.Message
}](
	ctx context.Context, e *Endpoint, members []string, method string, req proto.Message,
	receive func(member string, resp *Resp, err error), opts ...grpc.CallOption,
) {
	f := &fanout{endpoint: e, method: method, timeouts: timeoutsOf(defaultAckTimeout, opts)}
	f.receive = func(member string, encoded []byte, err error) {
		resp := new(Resp)
		if err == nil {
			err = proto.Unmarshal(encoded, P(resp))
		}
		receive(member, resp, err)
	}
	var err error
	f.request, err = proto.Marshal(req)
	if err != nil {
		for _, member := range members {
			receive(member, nil, err)
		}
		return
	}
	f.run(ctx, members)
}

// A fanout is one member's part in a call to many.
type fanout struct {
	endpoint *Endpoint
	method   string
	request  []byte
	timeouts
	calls sync.WaitGroup

	mu      sync.Mutex // serializes receive
	receive func(member string, response []byte, err error)
}

// run passes one result for each member to f.receive, and then returns.
func (f *fanout) run(ctx context.Context, members []string) {
	defer f.calls.Wait()
	others := slices.DeleteFunc(slices.Clone(members), func(id string) bool { return id == f.endpoint.self })
	if len(others) < len(members) {
		f.calls.Go(func() { f.call(ctx, f.endpoint.self) })
	}
	if len(others) <= gatherConcurrency {
		for _, member := range others {
			f.calls.Go(func() { f.call(ctx, member) })
		}
		return
	}
	partSize := max(gatherConcurrency, (len(others)+gatherConcurrency-1)/gatherConcurrency)
	for part := range slices.Chunk(others, partSize) {
		f.calls.Go(func() { f.delegate(ctx, part) })
	}
}

func (f *fanout) deliver(member string, response []byte, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.receive(member, response, err)
}

// call calls one member directly. An empty message holds any encoding as unknown fields.
func (f *fanout) call(ctx context.Context, member string) {
	req := new(emptypb.Empty)
	req.ProtoReflect().SetUnknown(f.request)
	resp := new(emptypb.Empty)
	err := f.endpoint.Conn(member).Invoke(ctx, f.method, req, resp, Timeout(f.timeout), AckTimeout(f.ackTimeout))
	f.deliver(member, resp.ProtoReflect().GetUnknown(), err)
}

// delegate asks members[0] to call all members. It repeats this for the members that still have no result.
func (f *fanout) delegate(ctx context.Context, members []string) {
	for len(members) > 0 {
		first := members[0]
		missing, err := f.forward(ctx, members)
		members = missing
		if len(members) > 0 && members[0] == first { // it may be of a build that cannot forward
			members = members[1:]
			f.calls.Go(func() { f.call(ctx, first) })
		}
		if errors.Is(err, ErrNoResponse) { // halving keeps the timeouts of many members from adding up
			half := members[:len(members)/2]
			members = members[len(half):]
			f.calls.Go(func() { f.delegate(ctx, half) })
		}
	}
}

// forward asks the first of members to call them all. It returns those without a result, in order.
func (f *fanout) forward(ctx context.Context, members []string) (missing []string, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	req := &rpcpb.ForwardRequest{
		Members: members, Method: f.method, Request: f.request,
		Timeout: durationpb.New(f.timeout), AckTimeout: durationpb.New(f.ackTimeout),
	}
	// Between two results, the member may have to replace a delegate of its own.
	timeout := Timeout(2 * (f.timeout + f.ackTimeout))
	client := rpcpb.NewFanoutClient(f.endpoint.Conn(members[0]))
	stream, err := client.Forward(ctx, req, timeout, AckTimeout(f.ackTimeout))
	if err != nil {
		return members, err
	}
	pending := make(map[string]bool, len(members))
	for _, member := range members {
		pending[member] = true
	}
	err = ForEach(stream, func(result *rpcpb.Result) error {
		if !pending[result.Member] {
			return errors.New("result for a member that was not requested")
		}
		delete(pending, result.Member)
		var failure error
		if len(result.Error) > 0 {
			failure = errors.New(string(result.Error))
		}
		f.deliver(result.Member, result.Response, failure)
		return nil
	})
	return slices.DeleteFunc(slices.Clone(members), func(id string) bool { return !pending[id] }), err
}

type fanoutServer struct {
	rpcpb.UnimplementedFanoutServer
	endpoint *Endpoint
}

func (s fanoutServer) Forward(req *rpcpb.ForwardRequest, out rpcpb.Fanout_ForwardServer) error {
	ctx := out.Context()
	f := &fanout{
		endpoint: s.endpoint, method: req.Method, request: req.Request,
		timeout: req.Timeout.AsDuration(), ackTimeout: req.AckTimeout.AsDuration(),
	}
	f.receive = func(member string, response []byte, err error) {
		if ctx.Err() != nil {
			return // this node is stopping, which says nothing about the member
		}
		result := &rpcpb.Result{Member: member, Response: response}
		if err != nil {
			result.Error = []byte(err.Error())
		}
		_ = out.Send(result) // the caller retries the members without a result
	}
	f.run(ctx, req.Members)
	return context.Cause(ctx)
}
