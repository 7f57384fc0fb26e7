package writable

import (
	"context"
	"log/slog"
	"os"
	"os/exec"
	"testing"
	"testing/synctest"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/sys/unix"
)

// A silent origin fails a request after 12 s, and the next one much later.
func TestExitingWriterLeavesSilentOrigin(t *testing.T) {
	zombie := exec.CommandContext(t.Context(), "true")
	if err := zombie.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = zombie.Wait() }()
	for unix.Waitid(unix.P_PID, zombie.Process.Pid, nil, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR {
		continue
	}
	for _, c := range []struct {
		size   int64
		err    error
		leaves bool
	}{{1, os.ErrDeadlineExceeded, true}, {1, nil, false}, {10 << 30, os.ErrDeadlineExceeded, false}} {
		synctest.Test(t, func(t *testing.T) {
			fs := &core{nodes: new(table)}
			fs.ending, _ = lru.New[uint32, time.Time](maxEnding)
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
			defer closing{fs: fs, node: n, thread: uint32(zombie.Process.Pid)}.watch(ctx, fs.newWait(n, nil), cancel)()
			time.Sleep(29 * time.Second)
			if left := ctx.Err() != nil; left != c.leaves {
				t.Errorf("%+v: the writer has left: %t", c, left)
			}
		})
	}
}
