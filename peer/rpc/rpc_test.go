package rpc_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

// testService borrows gRPC's health service, which has a unary and a streaming method. The name in
// a request selects the behavior.
type testService struct {
	healthpb.UnimplementedHealthServer
}

func (testService) Check(ctx context.Context, req *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	switch {
	case req.Service == "fail":
		return nil, fmt.Errorf("handler failed: %w", objstore.ErrNotExist)
	case req.Service == "slow":
		time.Sleep(5 * time.Second)
	case strings.HasPrefix(req.Service, "hang"):
		<-ctx.Done()
	}
	return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVING}, context.Cause(ctx)
}

// Watch sends five responses, one per second.
func (s testService) Watch(req *healthpb.HealthCheckRequest, out healthpb.Health_WatchServer) error {
	for range 5 {
		time.Sleep(time.Second)
		if err := out.Send(&healthpb.HealthCheckResponse{}); err != nil {
			return err
		}
	}
	_, err := s.Check(out.Context(), req)
	return err
}

func check(ctx context.Context, conn grpc.ClientConnInterface, behavior string) error {
	req := &healthpb.HealthCheckRequest{Service: behavior}
	resp, err := healthpb.NewHealthClient(conn).Check(ctx, req, rpc.Timeout(time.Minute))
	if err == nil && resp.Status != healthpb.HealthCheckResponse_SERVING {
		return errors.New("wrong response")
	}
	return err
}

func withCluster(t *testing.T, test func(*testing.T, []*rpctest.Node)) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(3)
		defer c.Close()
		for _, n := range c.Nodes {
			healthpb.RegisterHealthServer(n.Endpoint, testService{})
		}
		test(t, c.Nodes)
	})
}

func TestLocalAndRemoteCallsBehaveAlike(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		for _, to := range []string{"n0", "n1"} {
			conn := nodes[0].Endpoint.Conn(to)
			if err := check(t.Context(), conn, ""); err != nil {
				t.Errorf("%s: %v", to, err)
			}
			if err := check(t.Context(), conn, "fail"); !errors.Is(err, objstore.ErrNotExist) {
				t.Errorf("%s: error %v has lost its class", to, err)
			}
			empty := &healthpb.HealthCheckRequest{}
			for want, err := range map[string]error{
				"handler failed": check(t.Context(), conn, "fail"),
				"no response":    check(t.Context(), conn, "hang"),
				"unknown method": conn.Invoke(t.Context(), "/other/Method", empty, empty),
				"invalid UTF-8":  check(t.Context(), conn, "\xff"),
			} {
				if err == nil || !strings.HasPrefix(err.Error(), "member "+to+": ") || !strings.Contains(err.Error(), want) {
					t.Errorf("%s: error = %v, want %q", to, err, want)
				}
			}
		}
	})
}

func TestTimeoutAppliesToEachResponse(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		for _, to := range []string{"n0", "n1"} {
			client := healthpb.NewHealthClient(nodes[0].Endpoint.Conn(to))
			for behavior, want := range map[string]error{"": io.EOF, "hang": rpc.ErrNoResponse} {
				req := &healthpb.HealthCheckRequest{Service: behavior}
				stream, err := client.Watch(t.Context(), req, rpc.Timeout(2*time.Second))
				received := -1
				for err == nil {
					received++
					_, err = stream.Recv()
				}
				if received != 5 || !errors.Is(err, want) {
					t.Errorf("%s: %d responses and %v, want 5 and %v", to, received, err, want)
				}
			}
		}
	})
}

// The member learns the deadline too, and its timer races with the caller's.
func TestDeadlineKeepsItsCause(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		cause := errors.New("too late")
		for range 2000 {
			ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, cause)
			err := check(ctx, nodes[0].Endpoint.Conn("n1"), "hang")
			cancel()
			if !errors.Is(err, cause) {
				t.Fatalf("the call failed with %v, want %v", err, cause)
			}
		}
	})
}

func TestGatherWaitsForSlowHandlersButNotFrozenMembers(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		nodes[2].Frozen.Store(true)
		start := time.Now()
		members := []string{"n0", "n1", "n2"}
		got, failed := rpc.Gather(nodes[0].Endpoint, members, func(conn grpc.ClientConnInterface) (bool, error) {
			return true, check(t.Context(), conn, "slow")
		})
		if len(got) != 2 || !errors.Is(failed["n2"], rpc.ErrNoResponse) || time.Since(start) != 5*time.Second {
			t.Errorf("Gather = %v, %v after %v", got, failed, time.Since(start))
		}
	})
}

func TestCloseCancelsHandlers(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		time.AfterFunc(time.Second, nodes[1].Endpoint.Close)
		for _, behavior := range []string{"hang", "after close"} {
			err := check(t.Context(), nodes[0].Endpoint.Conn("n1"), behavior)
			if err == nil || !strings.Contains(err.Error(), "shutting down") {
				t.Errorf("%s: error = %v, want a shutdown error", behavior, err)
			}
		}
	})
}
