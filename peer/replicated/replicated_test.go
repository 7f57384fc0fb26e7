package replicated

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/shardwell/shardwell/peer/replicated/replicatedpb"
	"github.com/shardwell/shardwell/peer/ring"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

type (
	testMap   = Map[int, int]
	testEntry = Entry[int, int]
)

const testLimit = 16

// testCodec borrows a message that has two numbers.
var testCodec = NewCodec(
	func(key, value int) *durationpb.Duration {
		return &durationpb.Duration{Seconds: int64(key), Nanos: int32(value)}
	},
	func(m *durationpb.Duration) (int, int) { return int(m.Seconds), int(m.Nanos) },
)

func startMap(c *rpctest.Cluster, n *rpctest.Node) *testMap {
	cfg := Config[int, int]{Name: "test", Codec: testCodec, MaxEntries: testLimit}
	m := NewMap(NewOverlay(n.Endpoint, c.History.Current), cfg)
	n.Go(m.Run)
	return m
}

func withMaps(t *testing.T, size int, test func(*testing.T, *rpctest.Cluster, []*testMap)) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(size)
		defer c.Close()
		var all []*testMap
		for _, n := range c.Nodes {
			all = append(all, startMap(c, n))
		}
		time.Sleep(5 * time.Second)
		test(t, c, all)
	})
}

func set(t *testing.T, m *testMap, entries ...testEntry) {
	t.Helper()
	if err := m.Set(entries...); err != nil {
		t.Fatal(err)
	}
}

func callsDuring(c *rpctest.Cluster, action func()) (most int64) {
	for _, n := range c.Nodes {
		n.Sent.Store(0)
	}
	action()
	time.Sleep(time.Minute)
	for _, n := range c.Nodes {
		most = max(most, n.Sent.Load())
	}
	return most
}

func TestConvergesAfterRandomFaults(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	withMaps(t, 20, func(t *testing.T, c *rpctest.Cluster, all []*testMap) {
		want := make(map[int]testEntry)
		for i := range 60 {
			c.Nodes[r.IntN(len(all))].Frozen.Store(r.IntN(2) == 0)
			e := testEntry{Key: r.IntN(8), Value: i, Version: time.Now().UnixNano(), TTL: time.Duration(r.IntN(2)) * time.Hour}
			set(t, all[r.IntN(len(all))], e)
			want[e.Key] = e
			time.Sleep(time.Duration(1+r.IntN(300)) * time.Millisecond)
		}
		for _, n := range c.Nodes {
			n.Frozen.Store(false)
		}
		time.Sleep(time.Minute)
		// This restart is too fast for the membership to notice.
		c.Nodes[0].Stop()
		all[0] = startMap(c, c.Start("n0"))
		time.Sleep(time.Minute)
		for i, m := range all {
			for key, w := range want {
				if got := m.Get(key); got.Value != w.Value || got.Live(time.Now()) != (w.TTL > 0) {
					t.Errorf("n%d has %+v, want %+v", i, got, w)
				}
			}
		}
		if calls := callsDuring(c, func() {}); calls != 0 {
			t.Errorf("an idle node made %d calls", calls)
		}
	})
}

func TestCostPerNodeIsConstant(t *testing.T) {
	withMaps(t, 60, func(t *testing.T, c *rpctest.Cluster, all []*testMap) {
		if calls := callsDuring(c, func() { set(t, all[0], testEntry{TTL: time.Hour}) }); calls > 2*cycles {
			t.Errorf("one write cost a node %d calls", calls)
		}
		if calls := callsDuring(c, func() { c.Kill(c.Nodes[7]) }); calls > 2*cycles {
			t.Errorf("one failure cost a node %d calls", calls)
		}
	})
}

func TestNeighborsAreSymmetric(t *testing.T) {
	var members []ring.Member
	for i := range 100 {
		members = append(members, ring.Member{ID: fmt.Sprint(i)})
	}
	for _, m := range members {
		for _, other := range selectNeighbors(m.ID, members) {
			if !slices.Contains(selectNeighbors(other, members), m.ID) {
				t.Errorf("%s links to %s, but not the reverse", m.ID, other)
			}
		}
	}
}

func TestFlushWaitsOnceForFrozenNeighbor(t *testing.T) {
	withMaps(t, 3, func(t *testing.T, c *rpctest.Cluster, all []*testMap) {
		c.Nodes[2].Frozen.Store(true)
		for key, want := range []time.Duration{time.Second, 0} {
			start := time.Now()
			set(t, all[0], testEntry{Key: key, TTL: time.Hour})
			all[0].Flush(t.Context(), time.Second)
			if time.Since(start) != want || !all[1].Get(key).Live(time.Now()) {
				t.Errorf("flush %d took %v, want %v; neighbor has %+v", key, time.Since(start), want, all[1].Get(key))
			}
		}
	})
}

func TestOnlyTombstonesAreDisplaced(t *testing.T) {
	withMaps(t, 3, func(t *testing.T, c *rpctest.Cluster, all []*testMap) {
		for key := range 3 * testLimit {
			set(t, all[key%3], testEntry{Key: -1 - key})
		}
		for key := range testLimit {
			set(t, all[0], testEntry{Key: key, Value: 1, TTL: time.Hour})
		}
		if err := all[0].Set(testEntry{Key: 0, Value: 2, TTL: time.Hour}, testEntry{Key: 99, TTL: time.Hour}); !errors.Is(err, ErrFull) {
			t.Errorf("Set on a full map = %v, want ErrFull", err)
		}
		time.Sleep(time.Minute)
		for i, m := range all {
			if got := m.Entries(); len(got) != testLimit || slices.ContainsFunc(got, func(e testEntry) bool { return e.Value != 1 }) {
				t.Errorf("n%d has %+v", i, got)
			}
		}
		if calls := callsDuring(c, func() {}); calls != 0 {
			t.Errorf("full maps made %d calls while idle", calls)
		}
	})
}

func TestExpiryIgnoresClockSkew(t *testing.T) {
	withMaps(t, 1, func(t *testing.T, _ *rpctest.Cluster, all []*testMap) {
		remote := time.Now().Add(-24 * time.Hour)
		all[0].merge(update[int, int]{Sent: remote, Entries: []testEntry{{Version: 1, TTL: time.Hour, Expires: remote.Add(time.Minute)}}})
		if got := time.Until(all[0].Get(0).Expires); got != time.Minute {
			t.Errorf("entry expires in %v, want 1m", got)
		}
	})
}

func TestOlderMemberKeepsFieldsThatItDoesNotKnow(t *testing.T) {
	withMaps(t, 2, func(t *testing.T, _ *rpctest.Cluster, all []*testMap) {
		older := all[1]
		older.cfg.Codec = NewCodec(
			func(key, _ int) *durationpb.Duration { return &durationpb.Duration{Seconds: int64(key)} },
			func(m *durationpb.Duration) (int, int) { return int(m.Seconds), 0 },
		)
		set(t, all[0], testEntry{Key: 1, Value: 7, TTL: time.Hour})
		time.Sleep(time.Second)
		entries, err := all[0].decodeEntries(encodeEntries(older.Entries(), time.Now()))
		if err != nil || len(entries) != 1 || entries[0].Value != 7 {
			t.Errorf("the older member passes on %+v, %v", entries, err)
		}
	})
}

func TestItemOfAnotherTypeIsRejected(t *testing.T) {
	withMaps(t, 1, func(t *testing.T, _ *rpctest.Cluster, all []*testMap) {
		item, err := anypb.New(timestamppb.Now()) // has the same fields as the expected type
		if err != nil {
			t.Fatal(err)
		}
		entries := &replicatedpb.Entries{Entries: []*replicatedpb.Entry{{Item: item}}}
		if all[0].receive(&replicatedpb.PushRequest{Entries: entries}) == nil {
			t.Errorf("accepted %+v", all[0].Entries())
		}
	})
}

func TestLongEntriesAndTheirTombstonesCountByLength(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	const maxKeys = 64
	const nameBytes = 256
	cfg := Config[string, string]{
		Name: "test",
		Codec: NewCodec(
			func(key, _ string) *wrapperspb.StringValue { return wrapperspb.String(key) },
			func(m *wrapperspb.StringValue) (string, string) { return m.Value, m.Value },
		),
		MaxEntries: maxKeys,
		Weight:     func(name string) int { return 1 + len(name)/nameBytes },
	}
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(3)
		defer c.Close()
		var sets []*Map[string, string]
		for _, n := range c.Nodes {
			s := NewMap(NewOverlay(n.Endpoint, c.History.Current), cfg)
			n.Go(s.Run)
			sets = append(sets, s)
		}
		for i := range 200 {
			key := fmt.Sprint(i, strings.Repeat("k", r.IntN(4*nameBytes)))
			holder := sets[r.IntN(len(sets))]
			if err := holder.Set(Entry[string, string]{Key: key, Value: key, TTL: time.Second / 2}); err != nil {
				t.Fatalf("tombstones did not make room for key %d: %v", i, err)
			}
			time.Sleep(time.Second)
			for _, s := range sets {
				bytes := 0
				for _, lease := range s.Entries() {
					bytes += len(lease.Key)
				}
				if bytes > maxKeys*nameBytes {
					t.Fatalf("a set holds %d bytes of keys after key %d", bytes, i)
				}
			}
		}
	})
}

type memoryState map[string][]byte

func (s memoryState) ReadState(name string, _ int64) ([]byte, error) {
	if s[name] == nil {
		return nil, fs.ErrNotExist
	}
	return s[name], nil
}

func (s memoryState) WriteState(name string, data []byte) error {
	s[name] = data
	return nil
}

func catchUp(t *testing.T, m *testMap) {
	t.Helper()
	if err := m.CatchUp(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestCatchUpFailsUntilANeighborAnswers(t *testing.T) {
	withMaps(t, 3, func(t *testing.T, c *rpctest.Cluster, _ []*testMap) {
		c.Nodes[0].Stop()
		c.Nodes[1].Frozen.Store(true)
		c.Nodes[2].Frozen.Store(true)
		restarted := startMap(c, c.Start("n0"))
		if err := restarted.CatchUp(t.Context()); !errors.Is(err, errCutOff) {
			t.Errorf("got %v, want %v", err, errCutOff)
		}
		c.Nodes[2].Frozen.Store(false)
		time.Sleep(time.Minute)
		catchUp(t, restarted)
	})
}

// A node that restarts alone expects its cluster for a while, unless it had outlasted the other members.
func TestCatchUpOfALoneNode(t *testing.T) {
	for _, wasLast := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := rpctest.New(2)
			defer c.Close()
			cfg := Config[int, int]{Name: "test", Codec: testCodec, MaxEntries: testLimit, State: memoryState{}}
			start := func(n *rpctest.Node) *testMap {
				m := NewMap(NewOverlay(n.Endpoint, c.History.Current), cfg)
				n.Go(m.Run)
				return m
			}
			start(c.Nodes[0])
			startMap(c, c.Nodes[1])
			time.Sleep(5 * time.Second)
			if !wasLast {
				c.Nodes[0].Stop()
			}
			c.SetMembers(c.Members()[:1])
			time.Sleep(5 * time.Second)
			c.Nodes[0].Stop()

			restarted := start(c.Start("n0"))
			if err := restarted.CatchUp(t.Context()); errors.Is(err, errCutOff) == wasLast {
				t.Errorf("it was the last member: %v; got the error %v", wasLast, err)
			}
			time.Sleep(maxCutOffTime)
			catchUp(t, restarted)
		})
	}
}

// If a saved map does not say whether its node was in a cluster, the node waits for one, but not for ever.
func TestCatchUpWithUnknownHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := rpctest.New(1)
		defer c.Close()
		overlay := NewOverlay(c.Nodes[0].Endpoint, c.History.Current)
		state := memoryState{"test": {}}
		m := NewMap(overlay, Config[int, int]{Name: "test", Codec: testCodec, MaxEntries: testLimit, State: state})
		c.Nodes[0].Go(m.Run)
		if err := m.CatchUp(t.Context()); !errors.Is(err, errCutOff) {
			t.Errorf("got the error %v", err)
		}
		time.Sleep(maxCutOffTime)
		catchUp(t, m)
	})
}

// A restarted node catches up although it is alone at first, and although the others can only push. A node that was
// never in a cluster does not wait for one.
func TestCatchUpAfterRestart(t *testing.T) {
	for _, size := range []int{1, 2} {
		synctest.Test(t, func(t *testing.T) {
			c := rpctest.New(size)
			defer c.Close()
			cfg := Config[int, int]{Name: "test", Codec: testCodec, MaxEntries: testLimit, State: memoryState{}}
			first := NewMap(NewOverlay(c.Nodes[0].Endpoint, c.History.Current), cfg)
			c.Nodes[0].Go(first.Run)
			set(t, first, testEntry{Key: 1, TTL: time.Hour})
			time.Sleep(time.Second)
			c.Nodes[0].Stop()

			members := c.Members()
			c.SetMembers(members[:1])
			n := c.Start("n0")
			restarted := NewMap(NewOverlay(n.Endpoint, c.History.Current), cfg)
			start := time.Now()
			if size == 2 {
				time.AfterFunc(2*time.Second, func() { c.SetMembers(members) })
				time.AfterFunc(8*time.Second, func() { set(t, startMap(c, c.Nodes[1]), testEntry{Key: 2, TTL: time.Hour}) })
			}
			catchUp(t, restarted)
			if size == 1 && time.Since(start) > 0 {
				t.Errorf("a single node waited for %v", time.Since(start))
			}
			if size == 2 && !restarted.Get(2).Live(time.Now()) {
				t.Error("the node lacks an entry of its cluster")
			}
		})
	}
}

func TestCatchUpHardlyWaitsForFrozenNeighbor(t *testing.T) {
	withMaps(t, 3, func(t *testing.T, c *rpctest.Cluster, all []*testMap) {
		c.Nodes[2].Frozen.Store(true)
		start := time.Now()
		catchUp(t, all[0])
		if took := time.Since(start); took > pullTimeout {
			t.Errorf("it took %v", took)
		}
	})
}

// A newcomer catches up although no member sends it anything, and although its neighbors are as new as it is.
func TestCatchUpAfterGrowth(t *testing.T) {
	withMaps(t, 2, func(t *testing.T, c *rpctest.Cluster, all []*testMap) {
		set(t, all[0], testEntry{Key: 1, Value: 7, TTL: time.Hour})
		time.Sleep(time.Second)
		members := c.History.Current().Members()
		var newcomers []*testMap
		for i := range 30 {
			n := c.Start(fmt.Sprint("new", i))
			members = append(members, ring.Member{ID: n.ID, Started: 1})
			cfg := Config[int, int]{Name: "test", Codec: testCodec, MaxEntries: testLimit}
			newcomers = append(newcomers, NewMap(NewOverlay(n.Endpoint, c.History.Current), cfg))
		}
		table, err := ring.Build(c.History.Current(), members)
		if err != nil {
			t.Fatal(err)
		}
		c.History.Push(table)
		for i, m := range newcomers {
			catchUp(t, m)
			if got := m.Get(1); got.Value != 7 || !got.Live(time.Now()) {
				t.Errorf("newcomer %d has %+v", i, got)
			}
		}
	})
}
