package rpc_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

var echo = rpc.Method[string, string]{Name: "test.Echo", Timeout: time.Minute}

func withCluster(t *testing.T, test func(*testing.T, []*rpctest.Node)) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(3)
		defer c.Close()
		for _, n := range c.Nodes {
			echo.Handle(n.Endpoint, func(ctx context.Context, s string) (string, error) {
				switch s {
				case "fail":
					return "", errors.New("handler failed")
				case "slow":
					time.Sleep(5 * time.Second)
				case "hang":
					<-ctx.Done()
				}
				return s, context.Cause(ctx)
			})
		}
		test(t, c.Nodes)
	})
}

func TestLocalAndRemoteCallsBehaveAlike(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		e := nodes[0].Endpoint
		for _, to := range []string{"n0", "n1"} {
			if got, err := echo.Call(t.Context(), e, to, "\xff"); got != "\xff" || err != nil {
				t.Errorf("%s: echo = %q, %v", to, got, err)
			}
			_, failed := echo.Call(t.Context(), e, to, "fail")
			_, hung := echo.Call(t.Context(), e, to, "hang")
			_, unknown := rpc.Method[int, int]{Name: "other", Timeout: time.Second}.Call(t.Context(), e, to, 1)
			_, malformed := rpc.Method[int, int](echo).Call(t.Context(), e, to, 1)
			for want, err := range map[string]error{"handler failed": failed, "no response": hung, "unknown method": unknown, "malformed": malformed} {
				if err == nil || !strings.HasPrefix(err.Error(), "member "+to+": "+want) {
					t.Errorf("%s: error = %v, want %q", to, err, want)
				}
			}
		}
	})
}

func TestGatherWaitsForSlowHandlersButNotFrozenMembers(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		nodes[2].Frozen.Store(true)
		start := time.Now()
		got, failed := echo.Gather(t.Context(), nodes[0].Endpoint, []string{"n0", "n1", "n2"}, "slow")
		if len(got) != 2 || !errors.Is(failed["n2"], rpc.ErrNoResponse) || time.Since(start) != 5*time.Second {
			t.Errorf("Gather = %v, %v after %v", got, failed, time.Since(start))
		}
	})
}

func TestCloseCancelsHandlers(t *testing.T) {
	withCluster(t, func(t *testing.T, nodes []*rpctest.Node) {
		time.AfterFunc(time.Second, nodes[1].Endpoint.Close)
		for _, req := range []string{"hang", "after close"} {
			if _, err := echo.Call(t.Context(), nodes[0].Endpoint, "n1", req); err == nil || !strings.Contains(err.Error(), "shutting down") {
				t.Errorf("%s: error = %v, want a shutdown error", req, err)
			}
		}
	})
}
