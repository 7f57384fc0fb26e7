package objstoretest

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// TestExclusion tests the requests with which mounts exclude each other and keep the times of files. s and w must be
// for the same empty bucket, and w must implement [objstore.Leases]. No two requests overlap, so a server that enforces
// no condition passes too.
func TestExclusion(t *testing.T, s objstore.Store, w objstore.Publisher) {
	leases, ok := w.(objstore.Leases)
	if !ok {
		t.Fatalf("%T has no leases", w)
	}
	t.Run("Lease", func(t *testing.T) { testLease(t, leases) })
	t.Run("ClaimDir", func(t *testing.T) { testClaimDir(t, w) })
	t.Run("Times", func(t *testing.T) { testTimes(t, s, w) })
	t.Run("Arrival", func(t *testing.T) { testArrival(t, s, w) })
}

func wantError(t *testing.T, step string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("%s: %v, want %v", step, err, want)
	}
}

func testLease(t *testing.T, leases objstore.Leases) {
	key := objstore.TransientKey("lease/file", "lock")
	swap := func(data, previous string, want error) string {
		t.Helper()
		version, err := leases.SwapLease(t.Context(), key, []byte(data), previous)
		wantError(t, "swap to "+data, err, want)
		return version
	}
	_, _, err := leases.LoadLease(t.Context(), key)
	wantError(t, "load before the creation", err, objstore.ErrNotExist)
	first := swap("first", "", nil)
	swap("rival", "", objstore.ErrChanged)
	second := swap("second", first, nil)
	swap("late", first, objstore.ErrChanged)
	swap("", first, objstore.ErrChanged)
	data, loaded, err := leases.LoadLease(t.Context(), key)
	if err != nil || string(data) != "second" || loaded != second {
		t.Fatalf("loaded %q at %q, %v; want the second content at %q", data, loaded, err, second)
	}
	swap("", loaded, nil)
	swap("", loaded, nil) // as after a lost response
	swap("revived", loaded, objstore.ErrChanged)
	_, _, err = leases.LoadLease(t.Context(), key)
	wantError(t, "load after the deletion", err, objstore.ErrNotExist)
	swap("", swap("successor", "", nil), nil)
}

func testClaimDir(t *testing.T, w objstore.Publisher) {
	claim := func(id string, isRepeat bool, want error) {
		t.Helper()
		wantError(t, "claim "+id, w.ClaimDir(t.Context(), "claimed/", objstore.Claim{ID: id, IsRepeat: isRepeat}), want)
	}
	claim("winner", false, nil)
	claim("loser", false, objstore.ErrChanged)
	claim("loser", true, objstore.ErrChanged)
	claim("winner", true, nil)
	wantError(t, "remove", w.RemoveDir(t.Context(), "claimed/", objstore.AnyObject), nil)
	claim("next", false, nil)
}

func putText(ctx context.Context, w objstore.Publisher, key string) (objstore.Info, error) {
	return w.Put(ctx, key, io.NewSectionReader(strings.NewReader(key), 0, int64(len(key))), "", objstore.Saved{})
}

func testTimes(t *testing.T, s objstore.Store, w objstore.Publisher) {
	ctx := t.Context()
	opened := time.Unix(1e9, 123456789)
	content := io.NewSectionReader(strings.NewReader("data"), 0, 4)
	_, err := w.Put(ctx, "times/0", content, "", objstore.Saved{Opened: opened})
	wantError(t, "put", err, nil)
	got, err := w.OpenedAt(ctx, "times/0")
	if err != nil || !got.Equal(opened) {
		t.Errorf("opened at %v, %v; want %v", got, err, opened)
	}
	info, err := s.Head(ctx, "times/0")
	wantError(t, "head", err, nil)
	saved := info.ModTime.UnixNano()
	for _, key := range []string{"times/1", "times/2"} {
		moved, err := w.Move(ctx, info, key, "")
		wantError(t, "move", err, nil)
		info, err = s.Head(ctx, key)
		if err != nil || info.FileTime != saved || moved.FileTime != saved {
			t.Errorf("the move returned %+v and stored %+v, %v; want the file time %d", moved, info, err, saved)
		}
	}
}

// testArrival interrupts the rename of a directory after its copy, clears it, and repeats it.
func testArrival(t *testing.T, s objstore.Store, w objstore.Publisher) {
	ctx := t.Context()
	wantKeys := func(step, want string) {
		t.Helper()
		page, err := s.List(ctx, objstore.ListRequest{Prefix: "arrival/"})
		var keys []string
		for _, info := range page.Objects {
			keys = append(keys, info.Key)
		}
		if err != nil || strings.Join(keys, " ") != want {
			t.Fatalf("%s: the bucket has %q, %v; want %s", step, keys, err, want)
		}
	}
	_, err := putText(ctx, w, "arrival/from/file")
	wantError(t, "put", err, nil)
	interrupted := errors.New("interrupted")
	_, err = w.MoveDir(ctx, "arrival/from/", "arrival/to/", func(ctx context.Context) error {
		if _, err := s.Head(ctx, "arrival/to/file"); err == nil {
			return interrupted
		}
		return nil
	})
	wantError(t, "first rename", err, interrupted)
	hint, marker := objstore.ArrivalKeys("arrival/to/")
	seal := objstore.Bucket{}.ArrivalSeal("arrival/to/")
	wantKeys("interrupted", hint+" "+seal+" arrival/from/file "+marker+" arrival/to/file")
	wantError(t, "clear", w.ClearArrival(ctx, "arrival/to/", Unguarded), nil)
	wantKeys("cleared", "arrival/from/file")
	_, err = w.MoveDir(ctx, "arrival/from/", "arrival/to/", Unguarded)
	wantError(t, "second rename", err, nil)
	wantKeys("renamed", "arrival/to/ arrival/to/file")
}
