package writeback

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
	"github.com/shardwell/shardwell/objstore"
)

// savedFormat follows the random part in the ID of a Put or Copy, and holds an [objstore.Saved]. The journal's format
// has no field for that.
const savedFormat = "-%x-%o-%x"

func recordSaved(op *journal.Op, s objstore.Saved) {
	var opened int64
	if !s.Opened.IsZero() {
		opened = s.Opened.UnixNano()
	}
	random, _, _ := strings.Cut(op.ID, "-")
	op.ID = random + fmt.Sprintf(savedFormat, opened, s.Mode, s.FileTime)
}

func savedOf(op *journal.Op) (s objstore.Saved) {
	var opened int64
	_, record, _ := strings.Cut(op.ID, "-")
	_, _ = fmt.Sscanf("-"+record, savedFormat, &opened, &s.Mode, &s.FileTime) // other operations have no record
	if opened != 0 {
		s.Opened = time.Unix(0, opened)
	}
	return s
}

// OpenedAt implements [objstore.Namespace.OpenedAt].
func (c *Client) OpenedAt(ctx context.Context, key string) (time.Time, error) {
	v, err := c.viewOfKey(ctx, key)
	if err != nil {
		return time.Time{}, err
	}
	if last := v.Last(key); last != nil {
		return savedOf(&last.Op).Opened, nil
	}
	w, err := c.link.writer()
	if err != nil {
		return time.Time{}, err
	}
	return w.OpenedAt(ctx, key)
}

// SetMode implements [objstore.Namespace.SetMode] if either mode keeps others from reading, after waiting for the
// upload. Tools that copy files set other modes on each, and must not wait.
func (c *Client) SetMode(ctx context.Context, key string, from, to uint32) error {
	const sharedRead = 0o044
	if from&to&sharedRead == sharedRead {
		return nil
	}
	w, err := c.link.writer()
	if err != nil {
		return err
	}
	if err := c.await(ctx); err != nil {
		return err
	}
	return w.SetMode(ctx, key, from, to)
}
