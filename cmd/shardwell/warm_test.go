package main

import (
	"bytes"
	"cmp"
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
	"github.com/shardwell/shardwell/internal/dataset/warm/warmpb"
)

// flakyWarmer is a node that reports some progress and a result, and may stop in between.
type flakyWarmer struct {
	result *warm.Status // nil for success
	outage int          // requests that fail after the first start
	starts int
}

var errNodeDown = fmt.Errorf("no response: %w", control.ErrNoNode)

func (f *flakyWarmer) Warm(_ context.Context, _ warm.Action, _ *warm.Target, _ map[string]string, report func(*warm.Status) error) error {
	if f.starts > 0 && f.outage > 0 {
		f.outage--
		return errNodeDown
	}
	f.starts++
	time.Sleep(2 * progressInterval)
	progress := &warm.Status{
		Name: "id", Phase: warm.PhaseWarming, WantedBytes: 400, CachedBytes: 200, FailedParts: 1, Verifying: true,
		Shares: []*warmpb.Share{{Node: "n1", WantedBytes: 300, CachedBytes: 100}},
	}
	if err := report(progress); err != nil {
		return err
	}
	if f.outage > 0 {
		return errNodeDown
	}
	return report(cmp.Or(f.result, &warm.Status{Phase: warm.PhaseCached}))
}

func (f *flakyWarmer) warmUp(ctx context.Context) (stderr string, err error) {
	o := &warmOptions{wait: true, perNode: true, interrupt: "detach"}
	var out, text bytes.Buffer
	err = o.run(ctx, streams{out: &out, err: &text}, f)
	return text.String(), err
}

func TestWarmUpProgressAndExitCodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const progress = "200 B of 400 B cached, 20 B/s, 10s left, 1 failed so far, verifying\n100 B of 300 B on n1, 10 B/s, 20s left\n"
		for result, want := range map[*warm.Status]int{
			{Phase: warm.PhaseCached}: 0,
			{Phase: warm.PhasePartial, MissingCounts: map[string]int64{"forbidden": 1}}: exitPartial,
			{Phase: warm.PhaseCanceled, Error: "canceled"}:                              exitFailed,
			{Phase: warm.PhaseWarming}:                                                  exitFailed,
		} {
			stderr, err := (&flakyWarmer{result: result}).warmUp(t.Context())
			if exitCode(t.Context(), err) != want || !strings.Contains(stderr, progress) {
				t.Errorf("%s: %v, want exit code %d: %s", result.Phase, err, want, stderr)
			}
		}
	})
}

func TestWarmUpWaitsForRestartingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		back := &flakyWarmer{outage: 30}
		if stderr, err := back.warmUp(t.Context()); err != nil || back.starts != 2 || strings.Count(stderr, "node unavailable") != 1 {
			t.Errorf("%v after %d starts: %s", err, back.starts, stderr)
		}
		gone := &flakyWarmer{outage: 100_000}
		if _, err := gone.warmUp(t.Context()); exitCode(t.Context(), err) != exitFailed || !errors.Is(err, control.ErrNoNode) {
			t.Errorf("a node that never returns: %v", err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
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
