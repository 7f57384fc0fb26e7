package writable

import (
	"context"
	"log/slog"
	"os"
	"testing"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"
	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/shardwell/shardwell/fuse/process"
)

// A silent origin fails a request after 12 s, and the next one much later.
func TestExitingWriterLeavesSilentOrigin(t *testing.T) {
	for _, c := range []struct {
		size   int64
		err    error
		leaves bool
	}{{1, os.ErrDeadlineExceeded, true}, {1, nil, false}, {10 << 30, os.ErrDeadlineExceeded, false}} {
		synctest.Test(t, func(t *testing.T) {
			fs := &core{nodes: new(table)}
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
			defer closing{fs: fs, node: n, caller: new(gofuse.InHeader)}.watch(ctx, fs.newWait(n, nil), cancel)()
			time.Sleep(29 * time.Second)
			if left := ctx.Err() != nil; left != c.leaves {
				t.Errorf("%+v: the writer has left: %t", c, left)
			}
		})
	}
}
