package grant

import (
	"context"
	"io"
	"math"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

// A policy is an origin that answers at once. It allows the key "0", and answers with err for all others.
type policy struct {
	objstore.Store
	err       atomic.Pointer[error] // nil to allow everything
	deniesIDs atomic.Bool
	heads     atomic.Int64
}

func (p *policy) Open(context.Context, objstore.Bucket, chunk.Access) (objstore.Store, error) {
	return p, nil
}

func (p *policy) answer(ctx context.Context, key string) error {
	if err := p.err.Load(); err != nil && key != "0" {
		return *err
	}
	return ctx.Err()
}

func (p *policy) Head(ctx context.Context, key string) (objstore.Info, error) {
	p.heads.Add(1)
	return objstore.Info{}, p.answer(ctx, key)
}

func (p *policy) Get(ctx context.Context, key, _ string, _, _ int64) (io.ReadCloser, error) {
	if p.deniesIDs.Load() {
		return nil, objstore.ErrPermission
	}
	return http.NoBody, p.answer(ctx, key)
}

// The first member owns both objects.
var public, private = object("b", 0), object("b", 6)

func withID(obj chunk.Object, id string) chunk.Object {
	obj.ETag = chunk.Version{ETag: obj.ETag, ID: id}.String()
	return obj
}

func grantAll(s *Service, objects ...chunk.Object) {
	time.Sleep(time.Millisecond) // later than the last revocation
	for _, obj := range objects {
		s.table.add(keyOf("alice", obj), time.Now())
	}
}

// SEMANTICS T14: Each use of a remembered permission has a chance of 1 in 1,000 of being checked with the origin. A
// tenant cannot lower that chance, and the check continues if the mount ends. After a revocation, the probability that
// a node opens more than 2,000 + n revoked files with remembered permissions is therefore at most 0.999^n.
//
// The origin answers at once here, so the 2,000 do not apply; see TestDelayedCheckLimitsUses.
func TestChanceOfOpeningRevokedFiles(t *testing.T) {
	shorttest.Skip(t)
	const trials = 400
	for name, c := range map[string]struct {
		granted, opened chunk.Object
		decoys          int // opens of a public file before each private one
	}{
		"plain":           {private, private, 0},
		"decoys":          {private, private, 1},
		"made-up version": {private, withID(private, "x"), 0},
		"old version":     {withID(private, "1"), withID(private, "1"), 0},
	} {
		origin := new(policy)
		origin.err.Store(&objstore.ErrPermission)
		runWith(t, origin, func(t *testing.T, _ *rpctest.Cluster, services []*Service) {
			ended, cancel := context.WithCancel(t.Context()) // as is the caller's mount
			cancel()
			exceeded := map[int]float64{200: 0, 700: 0, 2300: 0}
			for range trials {
				grantAll(services[0], public, c.granted)
				for opened := 1; opened <= 2301; opened++ {
					for range c.decoys {
						services[0].Use(ended, "alice", public)
					}
					if !services[0].Use(ended, "alice", c.opened) {
						break
					}
					if _, ok := exceeded[opened-1]; ok {
						exceeded[opened-1]++
					}
					services[0].checks.running.Wait()
				}
			}
			for n, got := range exceeded {
				p := math.Pow(0.999, float64(n))
				if deviation := math.Sqrt(trials * p * (1 - p)); math.Abs(got-trials*p) > 5.5*deviation {
					t.Errorf("%s: %v of %d trials opened more than %d files, want about %.0f", name, got, trials, n, trials*p)
				}
			}
		})
	}
}

// A tenant can delay its own requests, and with them a check.
func TestDelayedCheckLimitsUses(t *testing.T) {
	for _, c := range []struct {
		delay, answer error
		wantKept      bool
	}{
		{context.DeadlineExceeded, nil, true},
		{objstore.ErrThrottled, objstore.ErrNotExist, false},
		{objstore.ErrThrottled, objstore.ErrPermission, false},
		{objstore.NoVerdict(objstore.ErrCredentials), objstore.ErrCredentials, false},
	} {
		origin := new(policy)
		origin.err.Store(&c.delay)
		runWith(t, origin, func(t *testing.T, _ *rpctest.Cluster, services []*Service) {
			s := services[0]
			other := object("b", 2)
			grantAll(s, private)
			grantAll(services[1], other)
			s.table.add(keyOf("bob", private), time.Now())
			for origin.heads.Load() == 0 {
				s.Use(t.Context(), "alice", private)
				synctest.Wait()
			}
			uses := 0
			for range 3 * maxUsesDuringCheck {
				time.Sleep(100 * time.Millisecond)
				if s.Use(t.Context(), "alice", private) {
					uses++
				}
			}
			if uses != 2000 || !s.Has(t.Context(), "alice", private) {
				t.Errorf("%+v: %d uses during a check, or the grant is unavailable for an outage", c, uses)
			}
			if !s.Use(t.Context(), "bob", private) {
				t.Errorf("%+v: the check holds up another identity", c)
			}
			origin.err.Store(&c.answer)
			time.Sleep(2 * maxRetryDelay)
			if kept := services[1].Has(t.Context(), "alice", other); kept != c.wantKept || s.Use(t.Context(), "alice", private) != kept {
				t.Errorf("%+v: another member has kept its grant: %v", c, kept)
			}
		})
	}
}

// Tenants can share an identity, and one of them can name any version ID in a manifest.
func TestDeniedVersionIDRevokesNothing(t *testing.T) {
	origin := new(policy)
	origin.deniesIDs.Store(true)
	runWith(t, origin, func(t *testing.T, _ *rpctest.Cluster, services []*Service) {
		s := services[0]
		grantAll(s, public, private)
		forged := withID(private, "x")
		response{obj: forged, err: objstore.ErrPermission}.send(s, "alice", objstore.OpGet)
		s.Denied(t.Context(), "alice", forged)
		for range 20 * usesPerCheck {
			s.Use(t.Context(), "alice", forged)
			s.checks.running.Wait()
		}
		if !s.Has(t.Context(), "alice", public) {
			t.Fatal("the grants are gone")
		}
		origin.err.Store(&objstore.ErrPermission)
		s.Denied(t.Context(), "alice", forged)
		if s.Has(t.Context(), "alice", public) {
			t.Error("the grants remain, although the object is now denied without the version ID too")
		}
	})
}

// A tenant could otherwise spend its checks on objects that are deleted or unreadable, or outwait them.
func TestOnlySuccessEndsACheckWithoutRevocation(t *testing.T) {
	for answer, revokes := range map[error]bool{
		objstore.ErrThrottled: false, objstore.ErrInvalid: true, objstore.ErrNotExist: true,
	} {
		origin := new(policy)
		origin.err.Store(&answer)
		runWith(t, origin, func(t *testing.T, _ *rpctest.Cluster, services []*Service) {
			s := services[0]
			grantAll(s, private)
			for origin.heads.Load() == 0 {
				s.Use(t.Context(), "alice", private)
				synctest.Wait()
			}
			for range maxUsesDuringCheck {
				s.Use(t.Context(), "alice", private)
			}
			time.Sleep(2 * time.Hour)
			if s.Use(t.Context(), "alice", private) || s.Has(t.Context(), "alice", private) == revokes {
				t.Errorf("%v: the grant is still usable, or its revocation is not %t", answer, revokes)
			}
		})
	}
}
