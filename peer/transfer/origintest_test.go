package transfer

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

// A downloadCounter counts test downloads.
type downloadCounter struct {
	BlockStore
	OriginReader
	downloads atomic.Int64
}

func (c *downloadCounter) TestOrigin(context.Context, chunk.Request, *atomic.Int64) error {
	c.downloads.Add(1)
	return nil
}

func TestSmallObjectsGetNoTestDownloads(t *testing.T) {
	const streams = 5
	limit := int(maxSmallBlocks * small.BlockBytes)
	for size, want := range map[int]int64{1: 0, limit: 0, limit + 1: streams} {
		for _, role := range []TestRole{Suspect, Reference} {
			counter := new(downloadCounter)
			useCounter := func(s *ServerConfig, _ *ClientConfig) { s.Blocks = counter }
			inBubble(t, size, useCounter, func(t *testing.T, r *fixture) {
				_, err := r.client.TestOrigin(t.Context(), r.to, r.request(0).Request, streams, role)
				if got := counter.downloads.Load(); got != want || errors.Is(err, ErrBusy) != (want == 0) {
					t.Errorf("role %q, %d bytes: %d downloads, %v; want %d", role, size, got, err, want)
				}
			})
		}
	}
}
