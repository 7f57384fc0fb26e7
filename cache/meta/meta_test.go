package meta

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/objstoretest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type oneStore struct{ objstore.Store }

func (o oneStore) Open(context.Context, objstore.Bucket, chunk.Access) (objstore.Store, error) {
	return o.Store, nil
}

var bucket = objstore.Bucket{Origin: "https://s3.example.com", Name: "b"}

var asNode = chunk.Access{Identity: chunk.NodeIdentity}

func maxAge(d time.Duration) objstore.Query { return objstore.Query{Bucket: bucket, MaxAge: d} }

func newCache(t *testing.T, change func(*Config)) (*Cache, *objstoretest.Mem) {
	t.Helper()
	origin := objstoretest.NewMem()
	cfg := Config{Origins: oneStore{origin}}
	cfg.MaxStale = 24 * time.Hour
	held := &objstoretest.OriginState{Delay: detectionTime, Failing: func() bool { return isStopped(origin) }}
	cfg.OriginState = func(objstore.Bucket) objstore.OriginState { return held }
	if change != nil {
		change(&cfg)
	}
	c, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return c, origin
}

func wantRequests(t *testing.T, origin *objstoretest.Mem, op objstore.Op, want int64) {
	t.Helper()
	if got := origin.Requests(op); got != want {
		t.Errorf("%v requests: got %d, want %d", op, got, want)
	}
}

func TestResponseAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		info := origin.Put("k", []byte("abc"))
		check := func(max time.Duration, wantAge time.Duration, requests int64) {
			t.Helper()
			got, age, err := c.Head(t.Context(), asNode, maxAge(max), "k")
			if err != nil || got != info || age != wantAge {
				t.Errorf("head: got %v, age %v, %v; want age %v", got, age, err, wantAge)
			}
			c.store.r.Wait()
			wantRequests(t, origin, objstore.OpHead, requests)
		}
		check(time.Minute, 0, 1)
		time.Sleep(40 * time.Second)
		check(time.Minute, 40*time.Second, 1)
		check(0, 0, 2)
		time.Sleep(61 * time.Second)
		check(time.Minute, 0, 3)
		check(1<<62, 0, 3)

		for range 2 {
			_, age, err := c.Head(t.Context(), asNode, maxAge(time.Minute), "none")
			if !errors.Is(err, objstore.ErrNotExist) || age > time.Minute {
				t.Errorf("missing key: got %v, age %v", err, age)
			}
			c.store.r.Wait()
			time.Sleep(time.Second)
		}
		wantRequests(t, origin, objstore.OpHead, 4)
	})
}

func TestManyCallersShareOneQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		origin.Put("d/k", []byte("abc"))
		heads, lists := origin.Hold(objstore.OpHead), origin.Hold(objstore.OpList)
		var wg sync.WaitGroup
		for range 100 {
			wg.Go(func() {
				if _, _, err := c.Head(t.Context(), asNode, maxAge(time.Minute), "d/k"); err != nil {
					t.Error(err)
				}
				p, _, err := c.List(t.Context(), asNode, maxAge(time.Minute), objstore.ListRequest{Prefix: "d/", Delimiter: "/"})
				if err != nil || len(p.Objects) != 1 {
					t.Error(p, err)
				}
			})
		}
		synctest.Wait()
		heads.Open()
		synctest.Wait()
		lists.Open()
		wg.Wait()
		wantRequests(t, origin, objstore.OpHead, 1)
		wantRequests(t, origin, objstore.OpList, 1)
	})
}

// Callers with MaxAge 0 cannot use a fetch that started earlier, so they share the next one.
func TestFreshCallersShareTheNextQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		origin.Put("k", []byte("old"))
		gate := origin.Hold(objstore.OpHead)
		var wg sync.WaitGroup
		check := func(max time.Duration, etag string) {
			wg.Go(func() {
				got, _, err := c.Head(t.Context(), asNode, maxAge(max), "k")
				if err != nil || (etag != "" && got.ETag != etag) {
					t.Errorf("got %v, %v", got, err)
				}
			})
		}
		check(time.Minute, "")
		synctest.Wait()
		time.Sleep(time.Second)
		fresh := origin.Put("k", []byte("new")) // visible once the gate opens
		for range 50 {
			check(0, fresh.ETag)
		}
		for range 50 {
			check(time.Minute, "")
		}
		synctest.Wait()
		gate.Open()
		wg.Wait()
		wantRequests(t, origin, objstore.OpHead, 2)
	})
}

func TestQueryEndsWithItsLastCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		origin.Hold(objstore.OpHead)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, _, err := c.Head(ctx, asNode, maxAge(0), "k")
		if !errors.Is(err, objstore.ErrUnavailable) {
			t.Errorf("got %v", err)
		}
		synctest.Wait()
		if n := len(c.origin.m); n != 0 {
			t.Errorf("%d flights still running", n)
		}
		done := make(chan error)
		go func() {
			_, _, err := c.Head(t.Context(), asNode, maxAge(0), "k")
			done <- err
		}()
		time.Sleep(DefaultTimeout + time.Second)
		if err := <-done; !errors.Is(err, objstore.ErrUnavailable) || objstore.IsPermanent(err) {
			t.Errorf("after the timeout: got %v", err)
		}
		go func() {
			_, _, err := c.Head(t.Context(), asNode, maxAge(0), "k")
			done <- err
		}()
		synctest.Wait()
		go c.Close()
		if err := <-done; !errors.Is(err, ErrClosed) {
			t.Errorf("closed: got %v", err)
		}
	})
}

func TestInvalidate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, origin := newCache(t, nil)
		defer c.Close()
		for _, k := range []string{"a/x", "a/y", "b/x"} {
			origin.Put(k, []byte(k))
		}
		check := func() {
			for _, k := range []string{"a/x", "a/y", "b/x"} {
				if _, _, err := c.Head(t.Context(), asNode, maxAge(time.Hour), k); err != nil {
					t.Error(err)
				}
			}
			for _, p := range []string{"", "a/", "b/"} {
				if _, _, err := c.List(t.Context(), asNode, maxAge(time.Hour), objstore.ListRequest{Prefix: p}); err != nil {
					t.Error(err)
				}
			}
			c.store.r.Wait()
			time.Sleep(time.Second)
		}
		check()
		for _, step := range []struct {
			bucket, prefix string
			heads, lists   int64 // cumulative origin requests
		}{
			{"b", "zz", 3, 4}, // affects the listing of the whole bucket
			{"b", "a/x", 4, 6}, {"b", "a/", 6, 8}, {"c", "", 6, 8}, {"b", "", 9, 11},
		} {
			c.Invalidate(objstore.Refresh{Bucket: objstore.Bucket{Origin: bucket.Origin, Name: step.bucket}, Prefix: step.prefix})
			time.Sleep(time.Second)
			check()
			wantRequests(t, origin, objstore.OpHead, step.heads)
			wantRequests(t, origin, objstore.OpList, step.lists)
		}

		// A response invalidated in flight is neither cached nor shared with later callers.
		gate := origin.Hold(objstore.OpHead)
		done := make(chan bool)
		go func() {
			c.Head(t.Context(), asNode, maxAge(0), "a/x")
			done <- true
		}()
		synctest.Wait()
		c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: "a/"})
		origin.ResetCounts()
		go func() {
			c.Head(t.Context(), asNode, maxAge(time.Hour), "a/x")
			done <- true
		}()
		synctest.Wait()
		gate.Open()
		<-done
		<-done
		wantRequests(t, origin, objstore.OpHead, 1)

		for i := range 2 * maxInvalidations {
			c.Invalidate(objstore.Refresh{Bucket: bucket, Prefix: fmt.Sprint(i)})
		}
		if n := len(c.invalidations); n > maxInvalidations {
			t.Errorf("%d invalidations retained", n)
		}
	})
}

// peers forwards the requests of node self to node owner[self].
type peers struct {
	nodes []*Cache
	owner []int
	self  int
}

func (p peers) to(q objstore.Query) (*Cache, objstore.Query, error) {
	if p.owner[p.self] == p.self || q.Hops >= chunk.MaxHops {
		return nil, q, fmt.Errorf("peers: %w", chunk.ErrNotCached)
	}
	q.Hops++
	return p.nodes[p.owner[p.self]], q, nil
}

func (p peers) Head(ctx context.Context, a chunk.Access, q objstore.Query, key string) (objstore.Info, time.Duration, error) {
	c, q, err := p.to(q)
	if err != nil {
		return objstore.Info{}, 0, err
	}
	if end, ok := ctx.Deadline(); ok { // leave time for the reply, as package peer does
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, end.Add(-time.Until(end)/10))
		defer cancel()
	}
	return c.Head(ctx, a, q, key)
}

func (p peers) List(ctx context.Context, a chunk.Access, q objstore.Query, req objstore.ListRequest) (objstore.Page, time.Duration, error) {
	c, q, err := p.to(q)
	if err != nil {
		return objstore.Page{}, 0, err
	}
	return c.List(ctx, a, q, req)
}

// SEMANTICS O2: The whole cluster sends one HEAD request for an object, and one request for each page of a listing,
// once per TTL.
func TestClusterFetchesOnce(t *testing.T) {
	for _, tc := range []struct {
		owner []int
		max   int64 // origin requests per distinct request
	}{{[]int{2, 2, 2, 2}, 1}, {[]int{1, 0}, 2}, {[]int{1, 2, 0}, 3}} {
		t.Run(fmt.Sprint(tc.owner), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := make([]*Cache, len(tc.owner))
				origin := objstoretest.NewMem()
				for i := range nodes {
					nodes[i], _ = newCache(t, func(c *Config) {
						c.Origins, c.Peers = oneStore{origin}, peers{nodes, tc.owner, i}
					})
				}
				origin.Put("k", []byte("abc"))
				heads := origin.Hold(objstore.OpHead)
				var wg sync.WaitGroup
				for _, c := range nodes {
					for range 10 {
						wg.Go(func() {
							if _, _, err := c.Head(t.Context(), asNode, maxAge(time.Minute), "k"); err != nil {
								t.Error(err)
							}
							if _, _, err := c.Head(t.Context(), asNode, maxAge(time.Minute), "none"); !errors.Is(err, objstore.ErrNotExist) {
								t.Error(err)
							}
							if _, _, err := c.List(t.Context(), asNode, maxAge(time.Minute), objstore.ListRequest{}); err != nil {
								t.Error(err)
							}
						})
					}
				}
				synctest.Wait()
				heads.Open()
				wg.Wait()
				if n := origin.Requests(objstore.OpHead); n > 2*tc.max {
					t.Errorf("HEADs: got %d, want at most %d", n, 2*tc.max)
				}
				if n := origin.Requests(objstore.OpList); n > tc.max {
					t.Errorf("LISTs: got %d, want at most %d", n, tc.max)
				}
				for _, c := range nodes {
					c.Close()
				}
			})
		})
	}
}

type brokenPeers struct {
	objstore.MetadataSource
	fails int
	err   error
}

func (b *brokenPeers) Head(context.Context, chunk.Access, objstore.Query, string) (objstore.Info, time.Duration, error) {
	b.fails--
	if b.fails >= 0 {
		return objstore.Info{}, 0, b.err
	}
	return objstore.Info{}, 0, chunk.ErrNotCached
}

func TestTransientPeerErrorsAreRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &brokenPeers{fails: 5, err: errors.New("broken pipe")}
		c, origin := newCache(t, func(c *Config) { c.Peers = p })
		defer c.Close()
		origin.Put("k", []byte("abc"))
		if _, _, err := c.Head(t.Context(), asNode, maxAge(0), "k"); err != nil {
			t.Error(err)
		}
		p.fails, p.err = 1, objstore.ErrPermission
		if _, _, err := c.Head(t.Context(), asNode, maxAge(0), "k"); !errors.Is(err, objstore.ErrPermission) {
			t.Errorf("got %v", err)
		}
		p.fails = 1e9
		p.err = errors.New("broken pipe")
		if _, _, err := c.Head(t.Context(), asNode, maxAge(0), "k"); !errors.Is(err, p.err) {
			t.Errorf("after the timeout: got %v", err)
		}
	})
}

// TestRandomOperations checks response ages against a changing origin.
func TestRandomOperations(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	synctest.Test(t, func(t *testing.T) {
		rng := rand.New(rand.NewPCG(seed, 0))
		nodes := make([]*Cache, 3)
		origin := objstoretest.NewMem()
		for i := range nodes {
			nodes[i], _ = newCache(t, func(c *Config) {
				c.Origins, c.Peers = oneStore{origin}, peers{nodes, []int{1, 1, 1}, i}
				c.MemoryBytes = 1 << 16
			})
			defer nodes[i].Close()
		}
		changed := map[string]time.Time{} // time of the last overwrite
		var mu sync.Mutex
		etags := map[string]string{}
		for range 2000 {
			k := fmt.Sprint(rng.IntN(20))
			c := nodes[rng.IntN(3)]
			switch rng.IntN(6) {
			case 0:
				mu.Lock()
				etags[k] = origin.Put(k, fmt.Append(nil, rng.Uint64())).ETag
				changed[k] = time.Now()
				mu.Unlock()
			case 1:
				time.Sleep(time.Duration(rng.IntN(20)) * time.Second)
			default:
				time.Sleep(time.Millisecond)
				max := time.Duration(rng.IntN(30)) * time.Second
				info, age, err := c.Head(t.Context(), asNode, maxAge(max), k)
				if err != nil && !errors.Is(err, objstore.ErrNotExist) {
					t.Fatal(err)
				}
				if age > max+time.Millisecond {
					t.Errorf("age %v exceeds %v", age, max)
				}
				if fetched := time.Now().Add(-age); info.ETag != etags[k] && fetched.After(changed[k]) {
					t.Errorf("response from %v misses the overwrite at %v", fetched, changed[k])
				}
			}
		}
	})
}

func randomPage(rng *rand.Rand, n int) (p objstore.Page) {
	for i := range n {
		var sum [16]byte
		for j := range sum {
			sum[j] = byte(rng.Uint32())
		}
		etag := fmt.Sprintf("%x", sum)
		switch rng.IntN(40) {
		case 0:
			etag += "-12"
		case 1:
			etag = "\"W/" + etag
		case 2:
			etag += "-012"
		}
		p.Objects = append(p.Objects, objstore.Info{
			Key: fmt.Sprintf("imagenet/train/train-%09d.tar", i), Size: rng.Int64N(1 << 30), ETag: etag,
			ModTime: time.Unix(1.7e9+rng.Int64N(1e6), rng.Int64N(1000)*1e6).UTC(),
		})
	}
	return p
}

func TestPageEncoding(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	pages := []objstore.Page{
		{}, {Next: "x"}, {Prefixes: []string{"a/", "ab/", "b/"}}, randomPage(rng, 1), randomPage(rng, 1000),
		{Objects: []objstore.Info{{Key: "a", LinkTarget: "b"}, {Key: "c", LinkTarget: "d", ModTime: time.Unix(1, 2).UTC()}}},
		{Objects: []objstore.Info{{Key: "\xff\x00"}, {Key: "", ETag: "ABCDEF00000000000000000000000000"}}},
	}
	for _, want := range pages {
		got, err := decodePage(encodePage(want))
		if err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	}
	size := len(encodePage(pages[4]))
	t.Logf("1000 names: %d bytes", size)
	if size > 60_000 {
		t.Errorf("1000 names take %d bytes; a million must fit into 64 MiB", size)
	}
}

func FuzzDecodePage(f *testing.F) {
	f.Add(encodePage(randomPage(rand.New(rand.NewPCG(1, 1)), 3)))
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := decodePage(b)
		if err != nil {
			return
		}
		again, err := decodePage(encodePage(p))
		if err != nil || len(again.Objects) != len(p.Objects) {
			t.Errorf("%v %v", again, err)
		}
	})
}

func TestMillionNamesStayCached(t *testing.T) {
	c, _ := newCache(t, nil)
	defer c.Close()
	rng := rand.New(rand.NewPCG(1, 1))
	page := encodePage(randomPage(rng, 1000))
	for i := range 1000 {
		r := request{bucket: bucket, name: "imagenet/train/", list: true, req: objstore.ListRequest{Prefix: "imagenet/train/", Token: fmt.Sprint(i)}}
		c.put(&response{request: r, fetched: time.Now(), page: page})
		c.store.r.Wait()
	}
	n := 0
	c.store.r.IterValues(func(*entry) bool { n++; return false })
	if n != 1000 {
		t.Errorf("%d of 1000 pages cached", n)
	}
	used := c.store.r.MaxCost() - c.store.r.RemainingCost()
	t.Logf("a million names: %d MiB", used>>20)
	if used > 64<<20 {
		t.Errorf("a million names take %d bytes", used)
	}
}
