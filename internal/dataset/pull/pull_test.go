package pull

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset/datasettest"
	"github.com/shardwell/shardwell/internal/dataset/pull/pullpb"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/health"
	"github.com/shardwell/shardwell/peer/member"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func object(key string, size int64) chunk.Object {
	return chunk.Object{Origin: "https://o", Bucket: "b", Key: key, ETag: "e", Size: size}
}

// A recordingStore notes how its chunks were fetched.
type recordingStore struct {
	*datasettest.Node
	service  *Service
	source   string
	identity chunk.Identity
}

func (s *recordingStore) Fetch(ctx context.Context, o chunk.Object, i uint32, p evict.Arrival, id chunk.Identity) error {
	s.source = s.service.SourceOf(chunk.Request{ID: o.ID()})
	s.identity = id
	return s.Node.Fetch(ctx, o, i, p, id)
}

// withPair runs test with the service of n0, which owns nothing, and the store of n1.
func withPair(t *testing.T, test func(*testing.T, *Service, *recordingStore)) {
	synctest.Test(t, func(t *testing.T) {
		c := datasettest.New(2)
		defer c.Close()
		c.Update("n0", func(m *member.Member) { m.NoOwner = true })
		store := &recordingStore{Node: c.Nodes[1]}
		store.service = New(Config{Health: health.New(health.Config{}), Endpoint: store.Endpoint, Policy: store.Policy, Store: store})
		test(t, New(Config{Health: health.New(health.Config{}), Endpoint: c.Nodes[0].Endpoint, Policy: c.Nodes[0].Policy, Store: c.Nodes[0]}), store)
	})
}

func TestConvertersKeepEveryField(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // the last read travels as an age, so the clock must stand still
		rpctest.CheckRoundTrip(t, encodeBatchRequest, decodeBatchRequest)
	})
	rpctest.CheckRoundTrip(t, encodeBatchProgress, decodeBatchProgress)
}

func TestMalformedRequests(t *testing.T) {
	withPair(t, func(t *testing.T, s *Service, _ *recordingStore) {
		for i, req := range []Request{
			{Op: 9}, {Op: -1}, {Parallel: -1}, {BytesPerSecond: -1}, {Items: make([]Item, MaxItems+1)},
			{Items: []Item{{Object: object("k", -1)}}}, {Items: []Item{{Object: object("k", 1), Chunks: []uint32{1}}}},
		} {
			req.Op = cmp.Or(req.Op, Check)
			if err := s.Call(t.Context(), "n1", req, func(Progress) {}); err == nil {
				t.Errorf("request %d was accepted", i)
			}
		}
	})
}

func TestPopulateUsesItsSourceAndNoIdentity(t *testing.T) {
	withPair(t, func(t *testing.T, s *Service, store *recordingStore) {
		obj := object("k", 1)
		req := Request{Op: Populate, Source: "n0", Items: []Item{{Object: obj}}}
		if err := s.Call(t.Context(), "n1", req, func(Progress) {}); err != nil {
			t.Fatal(err)
		}
		if store.source != "n0" || store.identity != chunk.NoIdentity {
			t.Errorf("fetched from %q as %v", store.source, store.identity)
		}
		if source := store.service.SourceOf(chunk.Request{ID: obj.ID()}); source != "" {
			t.Errorf("the source is still %q after the request", source)
		}
	})
}

// A member that leaves the ring while a chunk is on its way must not let the source give up its copy.
func TestMoveFailsIfTheReceiverLeavesMeanwhile(t *testing.T) {
	withPair(t, func(t *testing.T, s *Service, _ *recordingStore) {
		time.AfterFunc(datasettest.FetchTime/2, func() {
			empty, _ := ring.Build(nil, nil)
			s.layout.Ring.Push(empty)
		})
		var results []Result
		req := Request{Op: Move, Source: "n0", Items: []Item{{Object: object("k", 1)}}}
		err := s.Call(t.Context(), "n1", req, func(p Progress) { results = append(results, p.Results...) })
		if err != nil || len(results) != 1 || results[0].Reason != NotCached {
			t.Errorf("Call = %v with %+v, want the reason %q", err, results, NotCached)
		}
	})
}

// A brokenWorker finishes only the last item of each call.
type brokenWorker struct {
	pullpb.UnimplementedWorkerServer
}

func (brokenWorker) Batch(req *pullpb.BatchRequest, out pullpb.Worker_BatchServer) error {
	return out.Send(encodeBatchProgress(Progress{Results: []Result{{Item: len(req.Items) - 1}}}))
}

func TestSendReportsEachItemOnce(t *testing.T) {
	withPair(t, func(t *testing.T, s *Service, store *recordingStore) {
		pullpb.RegisterWorkerServer(store.Endpoint, brokenWorker{})
		var got []string
		abandon := s.Send(t.Context(), "n1", Request{Op: Check, Items: make([]Item, 5)}, func(p Progress) {
			for _, result := range p.Results {
				got = append(got, fmt.Sprint(result.Item, result.Reason))
			}
		})
		want := []string{"4", "3", "2", "0node-lost", "1node-lost"}
		if !slices.Equal(got, want) || abandon.Reason != NodeLost {
			t.Errorf("results %v and %+v, want %v", got, abandon, want)
		}
	})
}

func TestReconcileFollowsItsSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wake := make(chan struct{}, 1)
		time.AfterFunc(12*time.Second, func() { wake <- struct{}{} })
		schedule := Schedule{Rounds: 9, FirstDelay: time.Second, MaxDelay: 4 * time.Second, Wake: wake}
		start := time.Now()
		var seconds []int
		err := Reconcile(t.Context(), schedule, func(n int) (Verdict, error) {
			seconds = append(seconds, int(time.Since(start).Seconds()))
			if n == 0 {
				return Repeat, nil
			}
			return RetryLater, nil
		})
		if want := []int{0, 0, 1, 3, 7, 11, 12, 13, 15}; err != nil || !slices.Equal(seconds, want) {
			t.Errorf("rounds at %v s, %v; want %v", seconds, err, want)
		}
	})
}

func TestUrgentPopulateSkipsAMemberAfterATimeout(t *testing.T) {
	withPair(t, func(t *testing.T, s *Service, store *recordingStore) {
		call := func(op Operation) error {
			ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, rpc.ErrNoResponse)
			defer cancel()
			return s.Call(ctx, "n1", Request{Op: op, Urgent: true}, func(Progress) {})
		}
		store.Frozen.Store(true)
		first := call(Populate)
		store.Frozen.Store(false)
		if second := call(Populate); !errors.Is(first, rpc.ErrNoResponse) || second != errMemberUnavailable {
			t.Errorf("calls failed with %v and %v", first, second)
		}
		if err := call(Move); err != nil {
			t.Errorf("move: %v", err)
		}
		time.Sleep(time.Minute)
		if err := call(Populate); err != nil {
			t.Errorf("later call: %v", err)
		}
	})
}

// A member neither stores nor confirms a chunk that its own view assigns to another. It could evict the
// chunk as a mere copy after the source has given up its own.
func TestMemberRefusesChunksThatItDoesNotOwn(t *testing.T) {
	for _, c := range []struct {
		op      Operation
		hasCopy bool
	}{{Move, false}, {Move, true}, {Fetch, false}} {
		withPair(t, func(t *testing.T, s *Service, store *recordingStore) {
			obj := object("k", 1)
			if c.hasCopy {
				_ = store.Node.Fetch(t.Context(), obj, 0, evict.Arrival{}, chunk.NodeIdentity) // cannot fail
			}
			table, err := ring.Build(nil, []ring.Member{{ID: "n0"}, {ID: "n1", NoOwner: true}})
			if err != nil {
				t.Fatal(err)
			}
			s.layout.Ring.Push(table)
			before := store.Used()
			var results []Result
			req := Request{Op: c.op, Items: []Item{{Object: obj}}}
			err = s.Call(t.Context(), "n1", req, func(p Progress) { results = append(results, p.Results...) })
			if err != nil || len(results) != 1 || results[0].Reason != NotCached || store.Used() != before {
				t.Errorf("%+v: Call = %v with %+v, and stored %d bytes", c, err, results, store.Used()-before)
			}
		})
	}
}

// A countingStore has a given window, and takes a second for each chunk.
type countingStore struct {
	*datasettest.Node
	window       int
	peersLack    bool // a fetch without an identity fails
	mu           sync.Mutex
	active, peak int
	identities   []chunk.Identity
}

func (s *countingStore) Concurrency(chunk.Object, chunk.Identity) int { return s.window }

func (s *countingStore) Fetch(_ context.Context, _ chunk.Object, _ uint32, _ evict.Arrival, id chunk.Identity) error {
	s.mu.Lock()
	s.active++
	s.peak = max(s.peak, s.active)
	s.identities = append(s.identities, id)
	s.mu.Unlock()
	time.Sleep(time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active--
	if s.peersLack && id == chunk.NoIdentity {
		return objstore.ErrCredentials
	}
	return nil
}

// execute has a member with the store execute the requests at once. They must succeed.
func (s *countingStore) execute(t *testing.T, requests ...Request) {
	synctest.Test(t, func(t *testing.T) {
		c := datasettest.New(1)
		defer c.Close()
		s.Node = c.Nodes[0]
		service := New(Config{Endpoint: s.Endpoint, Policy: s.Policy, Store: s})
		var batches sync.WaitGroup
		for _, req := range requests {
			batches.Go(func() {
				b := &batch{Request: req, Service: service}
				b.fetch(t.Context())
				if results := b.unsent.Results; len(results) != 1 || results[0].Reason != "" {
					t.Errorf("results %+v, want one success", results)
				}
			})
		}
		batches.Wait()
	})
}

func TestChunksInFlightFollowTheWindow(t *testing.T) {
	items := []Item{{Object: object("k", 2000*datasettest.ChunkBytes)}}
	for _, tt := range []struct{ window, parallel, want int }{{1, 0, 128}, {300, 0, 600}, {300, 7, 7}, {1, 500, 128}} {
		store := &countingStore{window: tt.window}
		store.execute(t, Request{Op: Fetch, Items: items, Parallel: tt.parallel})
		if store.peak != tt.want {
			t.Errorf("%+v: %d chunks were in flight", tt, store.peak)
		}
	}
}

func TestManySendersShareOneLimit(t *testing.T) {
	req := Request{Op: Move, Source: "n9", Parallel: 32, Items: []Item{{Object: object("k", 32*datasettest.ChunkBytes)}}}
	store := new(countingStore)
	store.execute(t, slices.Repeat([]Request{req}, 100)...)
	if store.peak != maxMoves {
		t.Errorf("%d chunks were in flight, want %d", store.peak, maxMoves)
	}
}

// A move that can wait is a copy, which yields to all readers. It still reads the origin as a last resort.
func TestMoveUsesAnIdentityOnlyIfItMust(t *testing.T) {
	for _, tt := range []struct {
		urgent, peersLack bool
		want              []chunk.Identity
	}{
		{false, false, []chunk.Identity{chunk.NoIdentity}},
		{false, true, []chunk.Identity{chunk.NoIdentity, chunk.NodeIdentity}},
		{true, false, []chunk.Identity{chunk.NodeIdentity}},
	} {
		store := &countingStore{peersLack: tt.peersLack}
		store.execute(t, Request{Op: Move, Source: "n9", Urgent: tt.urgent, Items: []Item{{Object: object("k", 1)}}})
		if !slices.Equal(store.identities, tt.want) {
			t.Errorf("%+v: fetched as %q", tt, store.identities)
		}
	}
}
