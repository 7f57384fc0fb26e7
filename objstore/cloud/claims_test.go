package cloud_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/cloud"
	"github.com/shardwell/shardwell/objstore/objstoretest"
	"github.com/shardwell/shardwell/objstore/writer"
)

// A patientGate lets a second pass at a [fakeGCS] before it repeats a throttled request.
type patientGate struct {
	gate
	seconds *atomic.Int64
}

func (g patientGate) Do(_ context.Context, _ string, attempt func() error) error {
	err := attempt()
	if errors.Is(err, objstore.ErrThrottled) {
		g.seconds.Add(1)
		return attempt()
	}
	return err
}

// serveLimitedGCS returns a bucket that limits the rate of changes, a writer, and the time for which that has waited.
func serveLimitedGCS(t *testing.T) (*cloud.Store, *cloud.Writer, *atomic.Int64) {
	fake := newFakeGCS()
	fake.seconds = new(atomic.Int64)
	s := serve(t, "gs", tokenKey, fake.ServeHTTP)
	cfg := writer.Config{Gate: patientGate{seconds: fake.seconds}, Timeout: time.Minute, Stats: new(objstore.WriteStats)}
	return s, s.Writer(cfg), fake.seconds
}

func TestGCSExclusion(t *testing.T) {
	s, w, _ := serveLimitedGCS(t)
	objstoretest.TestExclusion(t, s, w)
}

func TestAzureExclusion(t *testing.T) {
	s := serve(t, "az", accountKey, newFakeAzure().ServeHTTP)
	objstoretest.TestExclusion(t, s, newWriter(s))
}

func TestGCSClaimRecognizesLostResponse(t *testing.T) {
	fake := newFakeGCS()
	fake.loseResponses = true
	w := newWriter(serve(t, "gs", tokenKey, fake.ServeHTTP))
	check(t, w.ClaimDir(t.Context(), "dir/", objstore.Claim{ID: "winner"}))
	if err := w.ClaimDir(t.Context(), "dir/", objstore.Claim{ID: "loser"}); !errors.Is(err, objstore.ErrChanged) {
		t.Errorf("second claim: %v", err)
	}
}

// Each name that an operation changes twice costs it a second.
func TestGCSWaitsForRateLimit(t *testing.T) {
	ctx := t.Context()
	_, w, seconds := serveLimitedGCS(t)
	wantWait := func(operation string, want int64, run func() error) {
		t.Helper()
		start := seconds.Add(1)
		check(t, run())
		if got := seconds.Load() - start; got != want {
			t.Errorf("%s waited for %d s, want %d", operation, got, want)
		}
	}
	var info objstore.Info
	wantWait("a save", 0, func() (err error) {
		info, err = w.Put(ctx, "tmp/a", section("data"), "", objstore.Saved{})
		return err
	})
	wantWait("a rename", 0, func() error {
		_, err := w.Move(ctx, info, "tmp/b", "")
		return err
	})
	wantWait("mkdir", 0, func() error { return w.ClaimDir(ctx, "dir/", objstore.Claim{ID: "a"}) })
	wantWait("the rename of a directory", 1, func() error {
		_, err := w.MoveDir(ctx, "tmp/", "done/", objstoretest.Unguarded)
		return err
	})
	wantWait("taking and releasing a lease", 1, func() error {
		version, err := w.SwapLease(ctx, "lease", []byte("held"), "")
		check(t, err)
		_, err = w.SwapLease(ctx, "lease", nil, version)
		return err
	})
}
