package rpc

import (
	"errors"
	"io"

	"google.golang.org/grpc"
)

// ForEach passes the responses of a stream to receive, in order, until the stream ends. It stops at the first error
// from the stream or from receive, and returns it. Afterwards, the caller must cancel the stream's context.
func ForEach[Resp any](stream grpc.ServerStreamingClient[Resp], receive func(*Resp) error) error {
	for {
		resp, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := receive(resp); err != nil {
			return err
		}
	}
}
