package control

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	listPartBytes   = 512 << 10
	maxEvents       = 256 // per message
	maxFoundPending = 64 << 10
)

var errNoWarmer = &classifiedError{text: "this node does not support warm-ups", class: ErrUsage}

// warmHandlers implements the service in warm.proto.
type warmHandlers struct {
	controlpb.UnimplementedWarmServer
	*handlers
}

// warmer authorizes a call and returns the node that serves it.
func (h *warmHandlers) warmer(ctx context.Context, object string) (Warmer, auth.Caller, error) {
	caller, err := h.admit(ctx, OpWarm, object)
	if err != nil {
		return nil, caller, err
	}
	w, ok := h.server.node.(Warmer)
	if !ok {
		return nil, caller, toWire(errNoWarmer)
	}
	return w, caller, nil
}

type receiver interface {
	Recv() (*controlpb.WarmRequest, error)
}

// receiveRequest assembles a request from a stream.
func receiveRequest(in receiver) (req WarmRequest, action warm.Action, err error) {
	for first := true; ; first = false {
		part, err := in.Recv()
		switch {
		case errors.Is(err, io.EOF) && first:
			return req, action, &classifiedError{text: "empty request", class: ErrUsage}
		case errors.Is(err, io.EOF):
			return req, action, nil
		case err != nil:
			return req, action, err
		}
		if first {
			action = warm.Action(part.GetAction())
			req.Spec = warm.DecodeSpec(part.GetSpec())
			req.Options = part.GetOptions()
		}
		if len(req.List)+len(part.GetList()) > warm.MaxListBytes {
			return req, action, &classifiedError{
				text:  fmt.Sprintf("the list exceeds %d bytes when compressed; split it", warm.MaxListBytes),
				class: ErrUsage,
			}
		}
		req.List = append(req.List, part.GetList()...)
	}
}

func (h *warmHandlers) Start(in grpc.ClientStreamingServer[controlpb.WarmRequest, controlpb.WarmJob]) error {
	w, caller, err := h.warmer(in.Context(), "")
	if err != nil {
		return err
	}
	req, _, err := receiveRequest(in)
	if err != nil {
		return toWire(err)
	}
	req.Caller = caller
	job, joined, err := w.StartWarm(in.Context(), req)
	if err != nil {
		return toWire(err)
	}
	return in.SendAndClose(&controlpb.WarmJob{Job: warm.EncodeJob(job), Joined: joined})
}

func (h *warmHandlers) Follow(in *controlpb.WarmID, out grpc.ServerStreamingServer[controlpb.WarmJob]) error {
	w, _, err := h.warmer(out.Context(), in.GetId())
	if err != nil {
		return err
	}
	return toWire(w.FollowWarm(out.Context(), in.GetId(), func(job warm.Job) error {
		return out.Send(&controlpb.WarmJob{Job: warm.EncodeJob(job)})
	}))
}

func (h *warmHandlers) Jobs(ctx context.Context, _ *controlpb.WarmJobsRequest) (*controlpb.WarmJobs, error) {
	w, _, err := h.warmer(ctx, "")
	if err != nil {
		return nil, err
	}
	jobs, err := w.WarmJobs(ctx)
	if err != nil {
		return nil, toWire(err)
	}
	return &controlpb.WarmJobs{Jobs: protoconv.Slice(jobs, warm.EncodeJob)}, nil
}

func (h *warmHandlers) Cancel(ctx context.Context, in *controlpb.WarmID) (*controlpb.WarmCanceled, error) {
	w, _, err := h.warmer(ctx, in.GetId())
	if err != nil {
		return nil, err
	}
	if err := w.CancelWarm(ctx, in.GetId()); err != nil {
		return nil, toWire(err)
	}
	return &controlpb.WarmCanceled{}, nil
}

func (h *warmHandlers) Apply(io grpc.BidiStreamingServer[controlpb.WarmRequest, controlpb.WarmEvents]) error {
	w, caller, err := h.warmer(io.Context(), "")
	if err != nil {
		return err
	}
	req, action, err := receiveRequest(io)
	if err != nil {
		return toWire(err)
	}
	req.Caller = caller
	var pending []*controlpb.WarmEvent
	bytes := 0
	flush := func() error {
		if len(pending) == 0 {
			return nil
		}
		err := io.Send(&controlpb.WarmEvents{Events: pending})
		pending = nil
		bytes = 0
		return err
	}
	err = w.ApplyWarm(io.Context(), req, action, func(f warm.Event) error {
		event := encodeEvent(f)
		pending = append(pending, event)
		bytes += proto.Size(event)
		if len(pending) < maxEvents && bytes < maxFoundPending {
			return nil
		}
		return flush()
	})
	if flushErr := flush(); err == nil {
		err = flushErr
	}
	return toWire(err)
}

func encodeEvent(e warm.Event) *controlpb.WarmEvent {
	if e.Missing != nil {
		return &controlpb.WarmEvent{Event: &controlpb.WarmEvent_Missing{Missing: warm.EncodeMissing(*e.Missing)}}
	}
	return &controlpb.WarmEvent{Event: &controlpb.WarmEvent_Summary{Summary: warm.EncodeSummary(*e.Summary)}}
}

// decodeEvent returns the zero event for a kind that this version does not know.
func decodeEvent(m *controlpb.WarmEvent) warm.Event {
	switch event := m.GetEvent().(type) {
	case *controlpb.WarmEvent_Missing:
		missing := warm.DecodeMissing(event.Missing)
		return warm.Event{Missing: &missing}
	case *controlpb.WarmEvent_Summary:
		summary := warm.DecodeSummary(event.Summary)
		return warm.Event{Summary: &summary}
	}
	return warm.Event{}
}

type sender interface {
	Send(*controlpb.WarmRequest) error
}

// sendRequest streams a request. If Send fails, the response carries the cause.
func sendRequest(out sender, req WarmRequest, action warm.Action) {
	part := &controlpb.WarmRequest{Spec: warm.EncodeSpec(req.Spec), Options: req.Options, Action: string(action)}
	for list := req.List; ; {
		n := min(len(list), listPartBytes)
		part.List, list = list[:n], list[n:]
		if err := out.Send(part); err != nil || len(list) == 0 {
			return
		}
		part = &controlpb.WarmRequest{}
	}
}

// StartWarm implements [Warmer].
func (c *Client) StartWarm(ctx context.Context, req WarmRequest) (job warm.Job, joined bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.warm.Start(ctx)
	if err != nil {
		return job, false, fromWire(err)
	}
	sendRequest(stream, req, "")
	reply, err := stream.CloseAndRecv()
	if err != nil {
		return job, false, fromWire(err)
	}
	return warm.DecodeJob(reply.GetJob()), reply.GetJoined(), nil
}

// FollowWarm implements [Warmer].
func (c *Client) FollowWarm(ctx context.Context, id string, report func(warm.Job) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the stream if report fails
	stream, err := c.warm.Follow(ctx, &controlpb.WarmID{Id: id})
	if err != nil {
		return fromWire(err)
	}
	for {
		reply, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fromWire(err)
		}
		if err := report(warm.DecodeJob(reply.GetJob())); err != nil {
			return err
		}
	}
}

// WarmJobs implements [Warmer].
func (c *Client) WarmJobs(ctx context.Context) ([]warm.Job, error) {
	reply, err := c.warm.Jobs(ctx, &controlpb.WarmJobsRequest{})
	if err != nil {
		return nil, fromWire(err)
	}
	return append([]warm.Job{}, protoconv.Slice(reply.GetJobs(), warm.DecodeJob)...), nil // never null in JSON
}

// CancelWarm implements [Warmer].
func (c *Client) CancelWarm(ctx context.Context, id string) error {
	_, err := c.warm.Cancel(ctx, &controlpb.WarmID{Id: id})
	return fromWire(err)
}

// ApplyWarm implements [Warmer].
func (c *Client) ApplyWarm(
	ctx context.Context, req WarmRequest, action warm.Action, report func(warm.Event) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the stream if report fails
	stream, err := c.warm.Apply(ctx)
	if err != nil {
		return fromWire(err)
	}
	sendRequest(stream, req, action)
	if err := stream.CloseSend(); err != nil {
		return fromWire(err)
	}
	for {
		reply, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fromWire(err)
		}
		for _, event := range reply.GetEvents() {
			if err := report(decodeEvent(event)); err != nil {
				return err
			}
		}
	}
}
