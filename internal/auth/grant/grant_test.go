package grant

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func object(bucket string, i int) chunk.Object {
	info := objstore.Info{Key: fmt.Sprint(i / 2), ETag: fmt.Sprint("version", i%2), Size: 1}
	return objstore.Bucket{Origin: "https://s3", Name: bucket}.Shared().Object(info)
}

// A response is a store that answers every request alike, after a second.
type response struct {
	objstore.Store
	obj chunk.Object
	err error
}

func (r response) Get(context.Context, string, string, int64, int64) (io.ReadCloser, error) {
	time.Sleep(time.Second)
	return http.NoBody, r.err
}

func (r response) Head(context.Context, string) (objstore.Info, error) {
	time.Sleep(time.Second)
	return objstore.Info{Key: r.obj.Key, ETag: r.obj.ETag, Size: r.obj.Size}, r.err
}

// send has s observe the response to a GET or HEAD request.
func (r response) send(s *Service, identity chunk.Identity, op objstore.Op) {
	ctx := objstore.WithSize(context.Background(), r.obj.Size)
	store := s.Observe(r, objstore.BucketOf(r.obj), identity)
	if op == objstore.OpHead {
		_, _ = store.Head(ctx, r.obj.Key)
	} else {
		_, _ = store.Get(ctx, r.obj.Key, r.obj.ETag, 0, 1)
	}
	time.Sleep(time.Millisecond) // the owner receives the grant
}

// run starts three members. The key "0" belongs to the first, "1" to the second, and so on.
func run(t *testing.T, test func(*testing.T, *rpctest.Cluster, []*Service)) { runWith(t, nil, test) }

func runWith(t *testing.T, origins objstore.Origins, test func(*testing.T, *rpctest.Cluster, []*Service)) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(3)
		defer c.Close()
		ids := []string{"n0", "n1", "n2"}
		var services []*Service
		for _, n := range c.Nodes {
			s := New(Config{
				Endpoint: n.Endpoint, Origins: origins, Members: func() []string { return ids },
				Owners: func(obj chunk.Object) []string { return []string{ids[obj.Key[0]%3]} },
			})
			n.Go(s.Run)
			services = append(services, s)
		}
		test(t, c, services)
	})
}

// Every member finds exactly the versions that the origin has allowed an identity since its last revocation. A
// denial revokes only if the same request was allowed, with the same version ID.
func TestGrantsMatchResponses(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	run(t, func(t *testing.T, _ *rpctest.Cluster, services []*Service) {
		identities := []chunk.Identity{"alice", "bob"}
		allowed := make(map[scope]map[chunk.Object]bool)
		for range 1500 {
			s := services[rng.IntN(3)]
			obj := object(fmt.Sprint("bucket", rng.IntN(2)), rng.IntN(8))
			obj.Size = objstore.SmallObjectBytes + int64(rng.IntN(5)/4)
			obj.ETag = chunk.Version{ETag: obj.ETag, ID: []string{"", "", "a", "b"}[rng.IntN(4)]}.String()
			who := scope{objstore.BucketOf(obj), identities[rng.IntN(2)]}
			if allowed[who] == nil {
				allowed[who] = make(map[chunk.Object]bool)
			}
			if got := s.Has(t.Context(), who.identity, obj); got != (allowed[who][obj] || allowed[who][withoutID(obj)]) {
				t.Fatalf("Has(%s, %v) = %v", who.identity, obj, got)
			}
			switch action := rng.IntN(40); {
			case action == 0:
				for _, s := range services {
					s.Forget(objstore.Bucket{Origin: "https://other", Name: obj.Bucket})
				}
				for _, identity := range identities {
					clear(allowed[scope{who.bucket, identity}])
				}
				time.Sleep(time.Millisecond)
			case action < 5:
				response{obj: obj, err: objstore.ErrPermission}.send(s, who.identity, objstore.OpGet)
				if allowed[who][obj] {
					clear(allowed[who])
				}
			case action < 15:
				response{obj: obj, err: objstore.ErrChanged}.send(s, who.identity, objstore.Op(rng.IntN(2)))
			default:
				response{obj: obj}.send(s, who.identity, objstore.Op(rng.IntN(2)))
				allowed[who][obj] = obj.Size <= objstore.SmallObjectBytes
			}
		}
	})
}

func TestResponseInFlightDoesNotOutlastRefresh(t *testing.T) {
	run(t, func(t *testing.T, _ *rpctest.Cluster, services []*Service) {
		obj := object("b", 0)
		time.AfterFunc(time.Second/2, func() {
			for _, s := range services {
				s.Forget(objstore.BucketOf(obj))
			}
		})
		response{obj: obj}.send(services[1], "alice", objstore.OpHead)
		for i, s := range services {
			if s.Has(t.Context(), "alice", obj) {
				t.Errorf("member %d has the grant", i)
			}
		}
	})
}

func TestFrozenMemberGetsRevocationLater(t *testing.T) {
	run(t, func(t *testing.T, c *rpctest.Cluster, services []*Service) {
		for _, i := range []int{0, 2} {
			response{obj: object("b", i)}.send(services[0], "alice", objstore.OpGet)
		}
		c.Nodes[1].Frozen.Store(true)
		services[0].Denied(t.Context(), "alice", object("b", 0))
		time.Sleep(time.Minute)
		c.Nodes[1].Frozen.Store(false)
		time.Sleep(time.Minute)
		if services[1].Has(t.Context(), "alice", object("b", 2)) {
			t.Error("the member still has a grant")
		}
	})
}

// A silent owner is no reason to revoke, because any tenant of a shared identity can have a forbidden object denied.
func TestDenialAwaitsFrozenOwner(t *testing.T) {
	for denied, wantKept := range map[int]bool{2: false, 3: true} {
		run(t, func(t *testing.T, c *rpctest.Cluster, services []*Service) {
			for _, i := range []int{0, 2} {
				response{obj: object("b", i)}.send(services[1], "alice", objstore.OpGet)
			}
			c.Nodes[1].Frozen.Store(true)
			services[2].Denied(t.Context(), "alice", object("b", denied))
			time.Sleep(15 * time.Second)
			c.Nodes[1].Frozen.Store(false)
			time.Sleep(time.Minute)
			if kept := services[0].Has(t.Context(), "alice", object("b", 0)); kept != wantKept {
				t.Errorf("after a denial of object %d, another grant is kept: %v", denied, kept)
			}
		})
	}
}

func TestLargeDatasetDisplacesItsOwnGrants(t *testing.T) {
	const limit = 1 << 20
	grants := newTable(budgettest.Memory(limit))
	small := keyOf("bob", object("b", 0))
	grants.add(small, time.Now())
	for i := range 100_000 {
		grants.add(keyOf("alice", object("b", i)), time.Now())
	}
	kept := 0
	for i := range 100_000 {
		if grants.has(keyOf("alice", object("b", i))) {
			kept++
		}
	}
	if kept > limit/32 || kept < limit/64 || !grants.has(small) {
		t.Errorf("kept %d grants in %d bytes; kept the other identity's: %v", kept, limit, grants.has(small))
	}
	grants.revoke(wholeBucket(small.bucket))
	if used := grants.memory.Used(); used != 0 {
		t.Errorf("%d bytes remain charged", used)
	}
}

func BenchmarkGrantMemory(b *testing.B) {
	heap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}
	before := heap()
	grants := newTable(nil)
	for i := range b.N {
		grants.add(keyOf("alice", object("b", i)), time.Now())
	}
	b.ReportMetric((heap()-before)/float64(b.N), "heap-B/grant")
	runtime.KeepAlive(grants)
}
