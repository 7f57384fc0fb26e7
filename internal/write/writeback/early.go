package writeback

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/staging"
	"github.com/shardwell/shardwell/internal/write/journal"
)

const (
	// earlyLeadBytes is the file size from which the node takes the leadership while the file is still being written.
	earlyLeadBytes = 8 << 20
	// expectTime covers the transfer and the syncs that follow the last write.
	expectTime = 10 * time.Second
)

var _ writable.Streamer = (*Client)(nil)

// Stream implements [writable.Streamer]. It uploads nothing, but if f is large, this node tries to become the journal's
// leader in advance. This shortens the later close: the first change to an idle journal must wait for other nodes' read
// leases, and those can now expire while f is still being written.
func (c *Client) Stream(f *staging.File, _, _ string) {
	if f.Size() < earlyLeadBytes {
		return
	}
	pw := c.worker
	wasExpected := pw.expectsChange()
	now := time.Now()
	pw.largeWrite.Store(&now)
	if !wasExpected {
		pw.wake()
	}
}

// AbortStreams implements [writable.Streamer]. Unused second copies expire by themselves, so it returns nil.
func (c *Client) AbortStreams(context.Context) error { return nil }

func (pw *prefixWorker) expectsChange() bool {
	at := pw.largeWrite.Load()
	return at != nil && time.Since(*at) < expectTime
}

// leadEarly makes one attempt to lead a journal without a leader, if a change is expected. After a failure,
// that change only takes longer.
func (pw *prefixWorker) leadEarly(ctx context.Context) {
	if !pw.expectsChange() || !pw.isMounted() {
		return
	}
	l, err := pw.connect(ctx)
	if err != nil {
		return
	}
	_, _ = l.log.Update(ctx, func(s *journal.State) error {
		if s.Leader != "" {
			return errNotLeader
		}
		s.Leader = pw.service.self
		s.Heartbeat = s.Revision
		return nil
	})
}
