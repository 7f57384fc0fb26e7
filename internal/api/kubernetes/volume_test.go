package kubernetes

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/replicated"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
)

func TestEachFileStaysInPrefix(t *testing.T) {
	keys := []string{"v/", "v/d/e/", "v/d/", "v/d/file", "v2/file", "v/../other/file"}
	entries := func(yield func(objstore.Info, error) bool) {
		for _, key := range keys {
			if !yield(objstore.Info{Key: key}, nil) {
				return
			}
		}
	}
	var mu sync.Mutex
	var files []string
	dirs, err := eachFile(t.Context(), entries, "v/", func(_ context.Context, info objstore.Info) error {
		mu.Lock()
		defer mu.Unlock()
		files = append(files, info.Key)
		return nil
	})
	if !errors.Is(err, objstore.ErrInvalid) {
		t.Errorf("error = %v, want ErrInvalid", err)
	}
	if got, want := append(files, dirs...), []string{"v/d/file", "v/", "v/d/", "v/d/e/"}; !slices.Equal(got, want) {
		t.Errorf("files and directories = %q, want %q", got, want)
	}
}

type memoryState struct{ data []byte }

func (s *memoryState) ReadState(string, int64) ([]byte, error) {
	if s.data == nil {
		return nil, fs.ErrNotExist
	}
	return s.data, nil
}

func (s *memoryState) WriteState(_ string, data []byte) error {
	s.data = data
	return nil
}

func TestTuningsKeepLatestVersionAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		state := &memoryState{[]byte("damaged")}
		open := func() *Tunings {
			overlay := replicated.NewOverlay(rpc.NewEndpoint("a", nil), func() *ring.Table { return new(ring.Table) })
			return NewTunings(overlay, state, slog.New(slog.DiscardHandler))
		}
		for _, step := range []struct{ version, quota, want int64 }{
			{2, 20, 20},
			{1, 10, 20}, // a delayed update
			{3, 0, 0},   // deletion
			{2, 20, 0},  // a resync that started before the deletion
		} {
			if err := open().Update(t.Context(), []Update{{"v", step.version, config.Tuning{QuotaBytes: step.quota}}}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(365 * 24 * time.Hour)
			if got := open().Get("v").QuotaBytes; got != step.want {
				t.Errorf("quota after version %d = %d, want %d", step.version, got, step.want)
			}
		}
	})
}
