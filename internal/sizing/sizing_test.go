package sizing

import (
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestLimitsFollowTheMemory(t *testing.T) {
	for _, tt := range []struct {
		memory           int64
		requests, offers [2]int // ranges
	}{
		{128 << 20, [2]int{16, 100}, [2]int{16, 16}},
		{4 << 30, [2]int{500, 2000}, [2]int{32, 100}},
		{2 << 40, [2]int{2000, 4096}, [2]int{100, 1024}},
	} {
		arena := Divide(tt.memory).ArenaBytes
		perEndpoint, total := OriginRequests(int(arena / chunk.DefaultBlockBytes))
		requests := min(perEndpoint, total)
		offers := Offers(arena)
		if requests < tt.requests[0] || requests > tt.requests[1] || offers < tt.offers[0] || offers > tt.offers[1] {
			t.Errorf("%+v: %d requests and %d offers", tt, requests, offers)
		}
	}
}
