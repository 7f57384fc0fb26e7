package rpc_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/tap"
	"google.golang.org/grpc/test/bufconn"

	"github.com/shardwell/shardwell/peer/rpc"
)

func TestLimiterSpansConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limiter, listener := rpc.NewLimiter(0), bufconn.Listen(1<<20)
		server := grpc.NewServer(grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
			return ctx, limiter.Admit(ctx, info.Header)
		}))
		defer server.Stop()
		e := rpc.NewEndpoint("self", func(string) (grpc.ClientConnInterface, error) {
			conn, err := grpc.NewClient("passthrough:///peer", grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return listener.Dial() }))
			t.Cleanup(func() { conn.Close() })
			return conn, err
		})
		echo.Handle(e, func(ctx context.Context, req string) (string, error) {
			if req != "small" {
				<-ctx.Done()
			}
			return "", nil
		})
		e.Register(server)
		go server.Serve(listener)
		for range 2 { // the second round needs the memory of the first
			ctx, cancel := context.WithCancel(t.Context())
			errs := make(chan error, 10)
			for range cap(errs) {
				go func() {
					_, err := echo.Call(ctx, e, "peer", strings.Repeat("x", 3<<20))
					errs <- err
				}()
			}
			if synctest.Wait(); len(errs) != 4 {
				t.Errorf("%d calls were refused, want 4", len(errs))
			} else if err := <-errs; !strings.Contains(err.Error(), "too many requests") {
				t.Errorf("refused call: %v", err)
			}
			if _, err := echo.Call(ctx, e, "peer", "small"); err != nil {
				t.Errorf("small call: %v", err)
			}
			cancel()
			synctest.Wait()
		}
	})
}
