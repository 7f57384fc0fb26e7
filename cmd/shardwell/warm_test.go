package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// flakyWarmer loses a job a given number of times.
type flakyWarmer struct {
	control.Warmer
	loses   int
	earlier bool // it reports an earlier, finished run instead of an error
	outage  int  // requests that fail after the first start
	starts  int
}

var errNodeDown = fmt.Errorf("no response: %w", control.ErrNoNode)

func (f *flakyWarmer) StartWarm(_ context.Context, req control.WarmRequest) (warm.Job, bool, error) {
	if f.starts > 0 && f.outage > 0 {
		f.outage--
		return warm.Job{}, false, errNodeDown
	}
	f.starts++
	return warm.Job{ID: req.Spec.ID(), Spec: req.Spec, Started: int64(1000 + f.starts), State: warm.Running}, false, nil
}

func (f *flakyWarmer) FollowWarm(_ context.Context, id string, report func(warm.Job) error) error {
	job := warm.Job{ID: id, Started: int64(1000 + f.starts), State: warm.Done}
	switch {
	case f.starts == 1 && f.outage > 0:
		job.State = warm.Running
		if err := report(job); err != nil {
			return err
		}
		return errNodeDown
	case f.starts > f.loses:
	case f.earlier:
		job.Started = 7
	default:
		return errors.New("no such job")
	}
	return report(job)
}

// The result of an earlier run must not be mistaken for that of the lost one.
func TestLostWarmUpIsRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, tt := range []struct {
			loses  int
			ok     bool
			starts int
		}{{0, true, 1}, {1, true, 2}, {maxJobStarts - 1, true, maxJobStarts}, {maxJobStarts, false, maxJobStarts}} {
			for _, earlier := range []bool{true, false} {
				f := &flakyWarmer{loses: tt.loses, earlier: earlier}
				if _, err := f.warmUp(t.Context()); (err == nil) != tt.ok || f.starts != tt.starts {
					t.Errorf("%d disconnects, earlier job exists %v: got %v after %d starts", tt.loses, earlier, err, f.starts)
				}
			}
		}
	})
}

func (f *flakyWarmer) warmUp(ctx context.Context) (stderr string, err error) {
	o := &warmOptions{spec: warm.Spec{Sources: []string{"s3://b/x"}}, wait: true, interrupt: "detach"}
	var out, text bytes.Buffer
	err = o.run(ctx, streams{out: &out, err: &text}, f)
	return text.String(), err
}

func TestWarmUpWaitsForRestartingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := &flakyWarmer{outage: 30}
		if stderr, err := back.warmUp(t.Context()); err != nil || back.starts != 2 || strings.Count(stderr, "not responding") != 1 {
			t.Errorf("%v after %d starts: %s", err, back.starts, stderr)
		}
		gone := &flakyWarmer{outage: 100_000}
		if _, err := gone.warmUp(t.Context()); exitCode(t.Context(), err) != exitFailed || !errors.Is(err, control.ErrNoNode) {
			t.Errorf("a node that never returns: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if stderr, err := (&flakyWarmer{outage: 100_000}).warmUp(ctx); err == nil || !strings.Contains(stderr, "continues: use `shardwell warm --attach") {
			t.Errorf("interrupted: %v: %s", err, stderr)
		}
	})
}

func TestTooManySources(t *testing.T) {
	args := strings.Fields(strings.Repeat("s3://b/x ", warm.MaxSources+1))
	if err := (&warmOptions{interrupt: "detach"}).prepare(streams{}, args, false); err == nil || !strings.Contains(err.Error(), "in quotes") {
		t.Errorf("%v", err)
	}
}

func TestPlanExpandsBraces(t *testing.T) {
	got, err := expand([]string{"x", "a{1..2}.tar"})
	if err != nil || !slices.Equal(got, []string{"x", "a1.tar", "a2.tar"}) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestJoinedWarmUpsKeepTheirLimits(t *testing.T) {
	var text bytes.Buffer
	(&warmOptions{}).printer(streams{err: &text}).started(warm.Job{ID: "x"}, true)
	if !strings.Contains(text.String(), "its own --parallel and --max-origin-rate apply") {
		t.Error(text.String())
	}
}
