package archive

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/objstore"
)

const (
	// maxErrorBytes and maxStatusBytes allow for a key and a message in which JSON escapes every byte.
	maxErrorBytes  = 1024
	maxStatusBytes = 16 << 10
)

// A status is what the nodes share about a queue. They replace it with a conditional write.
type status struct {
	Leader    string `json:"leader,omitempty"` // ID of the worker that copies
	Heartbeat uint64 `json:"heartbeat"`        // advances with each update by a leader
	// Done is a time on the queue's clock. No change that was acknowledged by then is still queued.
	Done uint64 `json:"done"`

	size
	Error string `json:"error,omitempty"` // why the copy fails

	// Trim is set from the decision to trim the queue until the end of that. Nothing is copied meanwhile.
	Trim bool `json:"trim,omitempty"`
	// Gap is the first file that was dropped from the queue, until a user accepts the loss.
	Gap string `json:"gap,omitempty"`
}

// A size describes the entries of a queue when they were last measured.
type size struct {
	Changes int   `json:"changes"`
	Bytes   int64 `json:"bytes"`
	Oldest  int64 `json:"oldest"` // time of the first change, in Unix nanoseconds
}

func (q *queue) statusKey() string { return q.DirPrefix + q.queueName() + "/" + statusName }

func (q *queue) loadStatus(ctx context.Context) (s status, version string, err error) {
	data, version, err := q.register.Load(ctx, q.statusKey(), "", maxStatusBytes)
	if errors.Is(err, objstore.ErrNotExist) {
		return s, "", errNoQueue
	} else if err != nil {
		return s, "", err
	}
	if json.Unmarshal(data, &s) != nil {
		return status{}, "", fmt.Errorf("%s/%s is damaged: remove it and mount again", q.queuePath(), statusName)
	}
	return s, version, nil
}

// updateStatus applies change, which may be called again, and returns the result or change's error.
func (q *queue) updateStatus(ctx context.Context, change func(*status) error) (status, error) {
	for attempt := 0; ; attempt++ {
		s, version, err := q.loadStatus(ctx)
		if err != nil {
			return s, err
		}
		if err := change(&s); err != nil {
			return s, err
		}
		data, _ := json.Marshal(s) // cannot fail
		_, err = q.register.Swap(ctx, q.statusKey(), data, version)
		if isFull(err) && q.root.Remove(reserveName) == nil { // only a leader can free the queue's space
			continue
		}
		if !errors.Is(err, objstore.ErrChanged) {
			return s, err
		}
		delay := backoff.Jitter(backoff.Exponential(time.Millisecond, pollInterval, attempt))
		if err := backoff.Sleep(ctx, delay); err != nil {
			return s, err
		}
	}
}

// A view is the state of a queue as a node has seen it.
type view struct {
	status
	clock uint64
	err   error // why this node cannot read the queue or become its leader
}

func (q *queue) view(ctx context.Context) (v view) {
	v.status, _, v.err = q.loadStatus(ctx)
	if v.err == nil {
		v.clock, v.err = q.clock()
	}
	return v
}

func (v view) hasWork() bool { return v.Done < v.clock || v.Trim }

// problem returns why the copy fails, or "".
func (v view) problem() string {
	if v.err != nil {
		return v.err.Error()
	}
	return v.Error
}

// gapMessage describes the loss of s.Gap, or is empty if there is none.
func (s status) gapMessage() string {
	if s.Gap == "" {
		return ""
	}
	return fmt.Sprintf("the archive lacks files that were deleted or overwritten while it was too far behind, "+
		"starting with %q: accept that with `shardwell sync --discard`", s.Gap)
}
