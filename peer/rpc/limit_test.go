package rpc_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/tap"
	"google.golang.org/grpc/test/bufconn"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/peer/rpc"
)

func TestLimiterSpansConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := budget.New()
		b.SetLimit(budget.Memory, 68<<20)
		limiter := rpc.NewLimiter(b)
		listener := bufconn.Listen(1 << 20)
		e := rpc.NewEndpoint("self", func(string) (grpc.ClientConnInterface, error) {
			conn, err := grpc.NewClient("passthrough:///peer", grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return listener.Dial() }))
			t.Cleanup(func() { conn.Close() })
			return conn, err
		})
		healthpb.RegisterHealthServer(e, testService{})
		admit := func(ctx context.Context, info *tap.Info) (context.Context, error) {
			return ctx, limiter.Admit(ctx, info.Header)
		}
		server := grpc.NewServer(grpc.InTapHandle(admit), e.ServerOption())
		defer server.Stop()
		go server.Serve(listener)
		for range 2 { // the second round needs the memory of the first
			ctx, cancel := context.WithCancel(t.Context())
			errs := make(chan error, 10)
			for range cap(errs) {
				go func() {
					errs <- check(ctx, e.Conn("peer"), "hang"+strings.Repeat("x", 3<<20))
				}()
			}
			synctest.Wait()
			if len(errs) != 4 {
				t.Errorf("%d calls were refused, want 4", len(errs))
			} else if err := <-errs; !strings.Contains(err.Error(), "too many requests") {
				t.Errorf("refused call: %v", err)
			}
			if err := check(ctx, e.Conn("peer"), "small"); err != nil {
				t.Errorf("small call: %v", err)
			}
			cancel()
			synctest.Wait()
		}
	})
}
