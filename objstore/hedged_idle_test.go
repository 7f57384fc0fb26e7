package objstore_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// An unevenStore answers its first GET at 4 MB/s and the others at 40 MB/s.
type unevenStore struct {
	sampledStore
	gets    atomic.Int64
	failing int64 // the number of the GET that fails
}

func (s *unevenStore) Get(ctx context.Context, key, etag string, off, n int64) (io.ReadCloser, error) {
	number := s.gets.Add(1)
	if number == s.failing {
		return nil, errors.New("connection reset")
	}
	body, err := s.sampledStore.Get(ctx, key, etag, off, n)
	if number == 1 {
		return timedBody{body, 250 * time.Nanosecond}, err
	}
	return timedBody{body, 25 * time.Nanosecond}, err
}

type timedBody struct {
	io.ReadCloser
	perByte time.Duration
}

func (b timedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), 64<<10)])
	time.Sleep(time.Duration(n) * b.perByte)
	return n, err
}

// A slow response moves only if it began on a full, distant link and a fast connection has become idle.
func TestSlowResponseMovesToAnIdleConnection(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		name             string
		roundTrip, queue time.Duration
		hasFast          bool
		failing          int64
		wantGets         int64
		wantSooner       bool
	}{
		{"full link", 100 * ms, 40 * ms, true, 0, 3, true},
		{"failed move", 100 * ms, 40 * ms, true, 3, 3, false},
		{"no idle connection", 100 * ms, 40 * ms, false, 0, 1, false},
		{"link with room", 100 * ms, 0, true, 0, 2, false},
		{"near bucket", ms, 40 * ms, true, 0, 2, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, _, info, data := object(16 << 20)
				origin := &unevenStore{failing: tt.failing}
				origin.Store = m
				origin.sample = objstore.PathSample{Shortest: tt.roundTrip, Smoothed: tt.roundTrip + tt.queue, Response: time.Second}
				hedger := objstore.NewHedger(time.Minute)
				for range 2 { // a queue shows from the second sample
					if _, err := readAll(t.Context(), hedger.Wrap(&origin.sampledStore, objstore.Bucket{}), info, 0, 1); err != nil {
						t.Fatal(err)
					}
				}
				s := hedger.Wrap(origin, objstore.Bucket{})
				if tt.hasFast {
					time.AfterFunc(ms, func() {
						if _, err := readAll(t.Context(), s, info, 0, info.Size); err != nil {
							t.Error(err)
						}
					})
				}
				start := time.Now()
				if got, err := readAll(t.Context(), s, info, 0, info.Size); err != nil || !bytes.Equal(got, data) {
					t.Fatalf("wrong data, error %v", err)
				}
				took := time.Since(start)
				if gets := origin.gets.Load(); gets != tt.wantGets || (took < 2*time.Second) != tt.wantSooner {
					t.Errorf("%d GETs in %v, want %d", gets, took, tt.wantGets)
				}
			})
		})
	}
}
