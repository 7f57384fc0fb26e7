package control

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/dataset/warm"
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
func (h *warmHandlers) warmer(ctx context.Context, object string) (Warmer, Caller, error) {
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

// specDocument is the JSON form of a request, without its list.
type specDocument struct {
	warm.Spec
	Options map[string]string `json:"options,omitempty"`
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
			var doc specDocument
			if err := json.Unmarshal(part.GetSpec(), &doc); err != nil {
				return req, action, &classifiedError{text: fmt.Sprintf("request: %v", err), class: ErrUsage}
			}
			req.Spec, req.Options = doc.Spec, doc.Options
		}
		if len(req.List)+len(part.GetList()) > warm.MaxListBytes {
			return req, action, &classifiedError{text: fmt.Sprintf("the list exceeds %d bytes when compressed; split it", warm.MaxListBytes), class: ErrUsage}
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
	doc, err := json.Marshal(job)
	if err != nil {
		return toWire(err)
	}
	return in.SendAndClose(&controlpb.WarmJob{Record: doc, Joined: joined})
}

func (h *warmHandlers) Follow(in *controlpb.WarmID, out grpc.ServerStreamingServer[controlpb.WarmJob]) error {
	w, _, err := h.warmer(out.Context(), in.GetId())
	if err != nil {
		return err
	}
	return toWire(w.FollowWarm(out.Context(), in.GetId(), func(job warm.Job) error {
		doc, err := json.Marshal(job)
		if err != nil {
			return err
		}
		return out.Send(&controlpb.WarmJob{Record: doc})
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
	reply := &controlpb.WarmJobs{}
	for _, job := range jobs {
		doc, err := json.Marshal(job)
		if err != nil {
			return nil, toWire(err)
		}
		reply.Records = append(reply.Records, doc)
	}
	return reply, nil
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
	var pending [][]byte
	bytes := 0
	flush := func() error {
		if len(pending) == 0 {
			return nil
		}
		err := io.Send(&controlpb.WarmEvents{Events: pending})
		pending, bytes = nil, 0
		return err
	}
	err = w.ApplyWarm(io.Context(), req, action, func(f warm.Event) error {
		doc, err := json.Marshal(f)
		if err != nil {
			return err
		}
		pending, bytes = append(pending, doc), bytes+len(doc)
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

type sender interface {
	Send(*controlpb.WarmRequest) error
}

// sendRequest streams a request. If Send fails, the response carries the cause.
func sendRequest(out sender, req WarmRequest, action warm.Action) error {
	spec, err := json.Marshal(specDocument{req.Spec, req.Options})
	if err != nil {
		return err
	}
	part := &controlpb.WarmRequest{Spec: spec, Action: string(action)}
	for list := req.List; ; {
		n := min(len(list), listPartBytes)
		part.List, list = list[:n], list[n:]
		if err := out.Send(part); err != nil || len(list) == 0 {
			return nil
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
	if err := sendRequest(stream, req, ""); err != nil {
		return job, false, err
	}
	reply, err := stream.CloseAndRecv()
	if err != nil {
		return job, false, fromWire(err)
	}
	return job, reply.GetJoined(), json.Unmarshal(reply.GetRecord(), &job)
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
		var job warm.Job
		if err := json.Unmarshal(reply.GetRecord(), &job); err != nil {
			return fmt.Errorf("decode a job: %w", err)
		}
		if err := report(job); err != nil {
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
	jobs := make([]warm.Job, len(reply.GetRecords()))
	for i, doc := range reply.GetRecords() {
		if err := json.Unmarshal(doc, &jobs[i]); err != nil {
			return nil, fmt.Errorf("decode a job: %w", err)
		}
	}
	return jobs, nil
}

// CancelWarm implements [Warmer].
func (c *Client) CancelWarm(ctx context.Context, id string) error {
	_, err := c.warm.Cancel(ctx, &controlpb.WarmID{Id: id})
	return fromWire(err)
}

// ApplyWarm implements [Warmer].
func (c *Client) ApplyWarm(ctx context.Context, req WarmRequest, action warm.Action, report func(warm.Event) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // ends the stream if report fails
	stream, err := c.warm.Apply(ctx)
	if err != nil {
		return fromWire(err)
	}
	if err := sendRequest(stream, req, action); err != nil {
		return err
	}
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
		for _, doc := range reply.GetEvents() {
			var f warm.Event
			if err := json.Unmarshal(doc, &f); err != nil {
				return fmt.Errorf("decode an event: %w", err)
			}
			if err := report(f); err != nil {
				return err
			}
		}
	}
}
