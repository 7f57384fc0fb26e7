package nextfile

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A series is a running Prefetcher for the files s-0000, s-0001, ...
type series struct {
	*Prefetcher
	files   int
	lookups atomic.Int64
}

// runSeries calls test in a bubble for each of several generated series, after a reader that had to wait
// has read some or all of it.
func runSeries(t *testing.T, test func(*testing.T, *series)) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for round := range 10 {
		synctest.Test(t, func(t *testing.T) {
			s := &series{files: 10 + rng.IntN(100)}
			s.Prefetcher = New(Config{
				Files: 1 + rng.IntN(8), Bytes: 1 << 30, Resolve: s.resolve, Started: new(atomic.Int64),
				Open: func(chunk.Object) (File, error) { return nopFile{}, nil },
			})
			go s.Run(t.Context())
			for i := range s.files - round%2*rng.IntN(s.files/2) {
				s.read(fmt.Sprintf("s-%04d", i))
			}
			test(t, s)
		})
	}
}

func (s *series) resolve(_ context.Context, path string, _ namespace.Effort) (chunk.Object, error) {
	s.lookups.Add(1)
	var i int
	_, err := fmt.Sscanf(path, "s-%d", &i)
	if err != nil || i >= s.files {
		return chunk.Object{}, objstore.ErrNotExist
	}
	return chunk.Object{Key: path, Size: 100}, nil
}

func (s *series) read(path string) {
	const fakeThread = 1 << 30 // above any real thread ID
	s.Opened(path)
	s.Waited(path, 100, 1000)
	s.Reading(path, fakeThread)
	synctest.Wait()
}

// An idle mount looks up neither predicted nor planned files, and cancels its prefetches in the end.
func TestIdleMountMakesNoRequests(t *testing.T) {
	runSeries(t, func(t *testing.T, s *series) {
		if err := s.Submit(0, "", false, "", []string{"s-0000", "missing"}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if s.lookups.Swap(0) == 0 || s.fetching.Load() == 0 {
			t.Fatal("nothing was prefetched")
		}
		time.Sleep(2 * idleTimeout)
		if n := s.lookups.Load(); n > 0 {
			t.Errorf("%d lookups while idle", n)
		}
		if n := s.fetching.Load(); n > 0 {
			t.Errorf("%d files are still open", n)
		}
	})
}

// Reads of another file do not repeat the lookups beyond the end of a series.
func TestSequenceEndsAtMissingFile(t *testing.T) {
	runSeries(t, func(t *testing.T, s *series) {
		s.lookups.Store(0)
		for range idleTimeout / minMissingTTL {
			time.Sleep(minMissingTTL)
			s.read("status")
		}
		if n := s.lookups.Load(); n > 0 {
			t.Errorf("%d lookups for a series that nobody reads", n)
		}
	})
}
