package transfer

import (
	"context"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// A path is lossy or not for the life of its connection.
func TestOnlyConnectionsThatStandOutAreRejected(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	const requests = 10000
	for _, tt := range []struct {
		name               string
		lossyPaths         float64
		wantLossy, wantNew int // at most
	}{
		{"one path in eight", 1.0 / 8, 0, 30},
		{"congestion", 1, requests, 30},
	} {
		var filter lossFilter
		isLossy := make([]bool, 16)
		for i := range isLossy {
			isLossy[i] = float64(i) < tt.lossyPaths*float64(len(isLossy))
		}
		var lossy, replaced int
		for range requests {
			i := rng.IntN(len(isLossy))
			outOfOrder := uint32(rng.IntN(50))
			if isLossy[i] {
				outOfOrder = 1000
			}
			if filter.rejects(10000, outOfOrder) {
				isLossy[i] = rng.Float64() < tt.lossyPaths
				replaced++
			} else if isLossy[i] {
				lossy++
			}
		}
		if lossy > tt.wantLossy || replaced > tt.wantNew {
			t.Errorf("%s: %d requests used a lossy connection, and %d a new one", tt.name, lossy, replaced)
		}
	}
}

func TestFetchReplacesALossyConnection(t *testing.T) {
	var dials atomic.Int64
	r := start(t, newFakeStore(t, 1<<20, true), func(_ *ServerConfig, c *ClientConfig) {
		c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			dials.Add(1)
			return DialTCP(ctx, addr)
		}
	})
	var outOfOrder uint32
	r.client.losses.measure = func(conn net.Conn) *unix.TCPInfo {
		if info := socketInfo(conn); info == nil || info.Data_segs_in == 0 {
			t.Errorf("the kernel's measurements of a used connection are %+v", info)
		}
		return &unix.TCPInfo{Data_segs_in: 10000, Rcv_ooopack: outOfOrder}
	}
	for i, step := range []struct {
		outOfOrder uint32
		wantDials  int64
	}{{0, 1}, {50, 1}, {1000, 2}, {0, 2}} {
		outOfOrder = step.outOfOrder
		if _, err := r.fetch(t, r.request(0)); err != nil {
			t.Fatal(err)
		}
		if got := dials.Load(); got != step.wantDials {
			t.Fatalf("%d connections after request %d, want %d", got, i, step.wantDials)
		}
	}
}
