package objstore_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/time/rate"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// SEMANTICS T13: The failing or stalled origin requests of one tenant or bucket cannot take all of a node's request
// slots, so requests with other credentials or for other buckets still proceed.
func TestLimiterIsolatesStalledBuckets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := objstore.NewLimiter(64, 145)
		for _, tt := range []struct {
			origin, bucket string
			priority       chunk.Priority
			want           int // requests started
		}{
			{"x", "a", chunk.Readahead, 48},
			{"x", "a", chunk.Demand, 8},
			{"x", "b", chunk.Demand, 7},
			{"x", "c", chunk.Demand, 1},
			{"x", "d", chunk.Demand, 1},
			{"y", "a", chunk.Demand, 56},
			{"z", "a", chunk.Demand, 21}, // 7/8 of the 24 slots left of the total
		} {
			m, _, _, _ := object(1)
			defer m.Hold(objstore.OpHead).Open()
			s := l.Wrap(m, objstore.Bucket{Origin: tt.origin, Name: tt.bucket}, "", nil)
			for range 100 {
				go s.Head(objstore.WithTicket(t.Context(), objstore.NewTicket(tt.priority)), "k")
			}
			synctest.Wait()
			if got := m.Requests(objstore.OpHead); int(got) != tt.want {
				t.Errorf("%+v: %d requests started", tt, got)
			}
		}
	})
}

func TestLimiterOrdersByPriority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, info, _ := object(100)
		s := objstore.NewLimiter(1, 0).Wrap(m, objstore.Bucket{}, "", nil)
		body, err := s.Get(t.Context(), "k", info.ETag, 99, 1)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := s.List(ctx, objstore.ListRequest{}); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("List while a body holds the slot: got %v, want a timeout", err)
		}
		var ticket *objstore.Ticket
		for i, p := range []chunk.Priority{chunk.Bulk, chunk.Readahead, chunk.Demand, chunk.Bulk} {
			ticket = objstore.NewTicket(p)
			go readAll(objstore.WithTicket(t.Context(), ticket), s, info, int64(i), 1)
			synctest.Wait()
		}
		ticket.Promote()
		synctest.Wait()
		body.Close()
		body.Close() // must not release a second slot
		synctest.Wait()
		var got []int64
		for _, g := range m.Gets() {
			got = append(got, g.Off)
		}
		if want := []int64{99, 2, 3, 1, 0}; !slices.Equal(got, want) {
			t.Errorf("request order %v, want %v", got, want)
		}
	})
}

func TestLimiterPacesBodies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _, info, _ := object(1 << 20)
		s := objstore.NewLimiter(0, 0).Wrap(m, objstore.Bucket{}, "", rate.NewLimiter(1<<20, 256<<10))
		start := time.Now()
		var wg sync.WaitGroup
		for range 4 {
			wg.Go(func() {
				if _, err := readAll(t.Context(), s, info, 0, 1<<20); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if took := time.Since(start); took.Round(time.Second) != 4*time.Second {
			t.Errorf("4 MiB at 1 MiB/s took %v", took)
		}
	})
}

// SEMANTICS T13: The failing or stalled origin requests of one tenant or bucket cannot take all of a node's request
// slots, so requests with other credentials or for other buckets still proceed.
func TestLimiterIsolatesTenants(t *testing.T) {
	const slots = 64
	for buckets := 1; buckets <= 4*slots; buckets *= 2 {
		synctest.Test(t, func(t *testing.T) {
			l := objstore.NewLimiter(slots, slots)
			stall := func(tenant string, buckets int) (started int, release func()) {
				m, _, _, _ := object(1)
				hold := m.Hold(objstore.OpHead)
				for i := range 4 * slots {
					go l.Wrap(m, objstore.Bucket{Name: fmt.Sprint(i % buckets)}, tenant, nil).Head(t.Context(), "k")
				}
				synctest.Wait()
				return int(m.Requests(objstore.OpHead)), hold.Open
			}
			for round := range 2 { // the second shows that each slot was released once
				_, releaseHostile := stall("hostile", buckets)
				got, release := stall("ordinary", 1)
				if want := slots / 8 * 7 / 8; got != want {
					t.Errorf("%d buckets, round %d: another tenant started %d requests, want %d", buckets, round, got, want)
				}
				releaseHostile()
				release()
				synctest.Wait()
			}
		})
	}
}
