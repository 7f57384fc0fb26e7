package cache

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestFetchErrorAppliesOnlyToItsIdentity(t *testing.T) {
	alice := chunk.Request{Access: chunk.Access{Identity: "alice"}}
	bob := chunk.Request{Access: chunk.Access{Identity: "bob"}}
	for _, err := range []error{objstore.ErrPermission, objstore.ErrInvalid, objstore.ErrNoBucket, objstore.ErrChanged} {
		if same, other := appliesTo(err, alice, alice), appliesTo(err, alice, bob); !same || other {
			t.Errorf("%v: applies to the same identity: %t, to another: %t", err, same, other)
		}
	}
}

// A reader stops waiting for another identity's fetch once that has made no progress for 1.25 s.
func TestReaderLeavesStalledFetchOfAnotherIdentity(t *testing.T) {
	for hostile := 1; hostile <= 32; hostile *= 2 {
		synctest.Test(t, func(t *testing.T) {
			var data []byte
			r := newFixture(t, 32, func(c *Config) {
				c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, deliver chunk.Deliver) error {
					if req.Access.Identity == "alice" {
						return slowFetcher(data, 0)(ctx, req, deliver)
					}
					<-ctx.Done()
					return ctx.Err()
				})
			})
			defer r.shutdown(t)
			obj, data := r.put("k", block)
			var readers sync.WaitGroup
			defer readers.Wait()
			for i := range hostile {
				f := r.openAs(t, obj, chunk.Identity(fmt.Sprint("mallory", i)))
				readers.Go(func() {
					defer f.Close()
					_, _ = f.ReadAt(t.Context(), make([]byte, 1), 0)
				})
			}
			synctest.Wait()
			alice := r.openAs(t, obj, "alice")
			defer alice.Close()
			start := time.Now()
			wantRead(t, alice, data, 0, len(data))
			want := min(time.Duration(hostile)*sharedStallTimeout, sharedWaitTimeout)
			if took := time.Since(start); took > want {
				t.Errorf("behind %d identities, the read took %v, want at most %v", hostile, took, want)
			}
		})
	}
}

// However much a stalled identity has queued, the prefetches of another one in the same bucket start.
func TestStalledIdentityDelaysNoPrefetchOfAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var started atomic.Bool
		r := newFixture(t, 256, func(c *Config) {
			c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, _ chunk.Deliver) error {
				if req.Access.Identity == "alice" {
					started.Store(true)
				}
				<-ctx.Done()
				return ctx.Err()
			})
		})
		defer r.shutdown(t)
		for i := range 100 {
			obj, _ := r.put(fmt.Sprint("throttled/", i), block)
			f := r.openAs(t, obj, "mallory")
			defer f.Close()
			f.Prefetch(0, obj.Size)
		}
		obj, _ := r.put("k", block)
		defer r.openAs(t, obj, "mallory").Close() // the first open must not choose the lane
		alice := r.openAs(t, obj, "alice")
		defer alice.Close()
		alice.Prefetch(0, obj.Size)
		synctest.Wait()
		if !started.Load() {
			t.Error("the prefetch waits behind those of another identity")
		}
	})
}
