package writable

import (
	"context"
	"log/slog"
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/fuse/process"
	"github.com/shardwell/shardwell/objstore"
)

// A silent origin fails a request after 12 s, and the next one much later.
func TestExitingWriterLeavesSilentOrigin(t *testing.T) {
	for _, c := range []struct {
		size   int64
		err    error
		leaves bool
	}{{1, os.ErrDeadlineExceeded, true}, {1, nil, false}, {10 << 30, os.ErrDeadlineExceeded, false}} {
		synctest.Test(t, func(t *testing.T) {
			fs := &core{nodes: new(table), inspections: make(process.Limiter, 1)}
			fs.ending, _ = lru.New[uint32, time.Time](maxEnding)
			fs.cfg.Fate = func(*gofuse.InHeader) process.Fate { return process.Exiting }
			fs.cfg.Logger = slog.New(slog.DiscardHandler)
			fs.cfg.Retrying = func(_ string, since time.Time) error {
				if age := time.Since(since); age < 12*time.Second || age > 27*time.Second {
					return nil
				}
				return c.err
			}
			n := new(node)
			n.state.Size = c.size
			ctx, cancel := context.WithCancelCause(t.Context())
			defer closing{fs: fs, node: n, caller: new(gofuse.InHeader), parent: new(atomic.Uint32)}.watch(ctx, fs.newWait(n, nil), cancel)()
			time.Sleep(29 * time.Second)
			if left := ctx.Err() != nil; left != c.leaves {
				t.Errorf("%+v: the writer has left: %t", c, left)
			}
		})
	}
}

func TestOnlyPromptCloseReplaces(t *testing.T) {
	for _, c := range []struct {
		open, queued, took time.Duration
		size               int64
		err                error
		want               bool
	}{
		{open: 29 * time.Second, took: 9 * time.Second, want: true},
		{open: 31 * time.Second},
		{open: 2 * time.Minute, size: 1 << 30, want: true},
		{queued: 11 * time.Second},
		{took: 11 * time.Second},
		{took: time.Minute, size: 1 << 30, want: true},
		{took: time.Minute, err: objstore.ErrThrottled, want: true},
		{took: time.Minute, err: &objstore.ThrottledError{Unavailable: true}},
		{queued: 6 * time.Minute, err: objstore.ErrThrottled},
		{took: time.Second, err: objstore.ErrUnavailable, want: true},
		{took: 3 * time.Second, size: 1 << 30, err: objstore.ErrUnavailable},
	} {
		synctest.Test(t, func(t *testing.T) {
			fs := &core{nodes: new(table)}
			fs.cfg.Retrying = func(string, time.Time) error { return c.err }
			n := new(node)
			n.state.Size = c.size
			w := &writer{TruncatedAt: time.Now().UnixNano()}
			time.Sleep(c.open)
			last := closing{fs: fs, node: n, writer: w, caller: new(gofuse.InHeader), started: time.Now()}
			time.Sleep(c.queued)
			defer fs.beginWait(n, nil).end()
			if got := last.rule(t.Context(), new(replacement)) != nil && last.mayReplace(c.took); got != c.want {
				t.Errorf("%+v: the close may replace: %t", c, got)
			}
		})
	}
}
