package transfer

import (
	"testing"
	"time"
)

func TestUploadRate(t *testing.T) {
	limit := func(s *ServerConfig, _ *ClientConfig) { s.MaxSentBytesPerSecond = small.BlockBytes }
	inBubble(t, 512<<10, limit, func(t *testing.T, r *fixture) {
		within(t, 7*time.Second, 7*time.Second, func() {
			if _, err := r.fetch(t, r.request(0)); err != nil {
				t.Error(err)
			}
		})
	})
}
