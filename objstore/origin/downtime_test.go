package origin

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

type memoryState struct{ files sync.Map }

func (s *memoryState) ReadState(name string, _ int64) ([]byte, error) {
	data, ok := s.files.Load(name)
	if !ok {
		return nil, os.ErrNotExist
	}
	return data.([]byte), nil
}

func (s *memoryState) WriteState(name string, data []byte) error {
	s.files.Store(name, data)
	return nil
}

// The clock of the metadata stands still in each outage, also while the node restarts.
func TestUptimeOmitsOutages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seed := rand.Uint64()
		t.Logf("seed %d", seed)
		rng := rand.New(rand.NewPCG(seed, 0))
		var isDown atomic.Bool
		probe := func(context.Context, objstore.Bucket) error {
			if isDown.Load() {
				return errRefused
			}
			return nil
		}
		state := new(memoryState)
		start := func() (h *Health, stop func()) {
			h = newHealth(Config{Timeout: time.Minute, Logger: slog.New(slog.DiscardHandler)}, probe)
			h.Restore(state)
			ctx, cancel := context.WithCancel(t.Context())
			var saving sync.WaitGroup
			saving.Go(func() { h.Save(ctx, state) })
			return h, func() {
				cancel()
				saving.Wait()
				h.close()
			}
		}
		h, stop := start()
		defer func() { stop() }()
		verified := time.Now()
		var uptime time.Duration
		for outage := range 10 {
			up := time.Duration(2+rng.IntN(30)) * time.Second
			time.Sleep(up)
			uptime += up
			isDown.Store(true)
			h.suspect(testBucket)
			time.Sleep(time.Duration(10+rng.IntN(300)) * time.Second)
			if rng.IntN(2) == 0 {
				stop()
				time.Sleep(time.Duration(rng.IntN(60)) * time.Second)
				h, stop = start()
				time.Sleep(10 * time.Second)
			}
			// The node notices each recovery up to a second late.
			got := h.State(testBucket).Uptime(verified)
			if got > uptime || got < uptime-time.Duration(outage)*time.Second {
				t.Fatalf("in outage %d, the uptime is %v, want %v", outage, got, uptime)
			}
			isDown.Store(false)
		}
		time.Sleep(time.Minute)
		stop()
		isDown.Store(true)
		h, stop = start()
		if got := h.State(testBucket).Uptime(verified); got < uptime {
			t.Errorf("after a recovery and a restart, the uptime is %v, want at least %v", got, uptime)
		}
	})
}
