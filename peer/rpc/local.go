package rpc

import (
	"context"
	"io"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
)

// A localStream connects a call to a handler of the same member. Messages are encoded as they are
// for the network, so the two sides share no memory and the same messages are invalid.
type localStream struct {
	ctx       context.Context
	request   []byte
	responses chan []byte // closed when the handler has returned
	err       error       // the handler's result; set before responses is closed
}

func (c *call) startLocal(req proto.Message) error {
	request, err := proto.Marshal(req)
	if err != nil {
		return err
	}
	s := &localStream{ctx: c.ctx, request: request, responses: make(chan []byte)}
	go func() {
		s.err = c.endpoint.dispatch(c.method, s)
		close(s.responses)
	}()
	c.receive = s.nextResponse
	return nil
}

func (s *localStream) nextResponse(resp any) error {
	select {
	case <-s.ctx.Done():
		return s.ctx.Err()
	case body, ok := <-s.responses:
		switch {
		case ok:
			return proto.Unmarshal(body, resp.(proto.Message))
		case s.err != nil:
			return s.err
		}
		return io.EOF
	}
}

func (s *localStream) SendMsg(resp any) error {
	body, err := proto.Marshal(resp.(proto.Message))
	if err != nil {
		return err
	}
	select {
	case s.responses <- body:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s *localStream) RecvMsg(req any) error { return proto.Unmarshal(s.request, req.(proto.Message)) }

func (s *localStream) Context() context.Context     { return s.ctx }
func (s *localStream) SetHeader(metadata.MD) error  { return nil }
func (s *localStream) SendHeader(metadata.MD) error { return nil }
func (s *localStream) SetTrailer(metadata.MD)       {}
