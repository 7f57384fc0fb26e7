package cache

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// peerRequest returns a request for the first chunk of obj.
func peerRequest(obj chunk.Object, from string) chunk.Request {
	return chunk.Request{Object: obj, ID: obj.ID(), Span: chunk.Span{Count: 8}, Level: readerLevel, From: from}
}

func TestBlocksAreForwardedOnArrival(t *testing.T) {
	for _, mode := range []string{"disk", "memory"} {
		t.Run(mode, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var up fetcherFunc
				r := newFixture(t, 8, func(c *Config) {
					c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error { return up(ctx, req, d) })
				})
				defer r.shutdown(t)
				r.tier.full = mode != "disk"
				obj, data := r.put("k", 512<<10)
				up = slowFetcher(data, time.Second)
				start := time.Now()
				n := 0
				err := r.ServeBlocks(t.Context(), peerRequest(obj, "p"), func(p chunk.BlockRef) error {
					if want := time.Duration(n+1) * time.Second; time.Since(start) != want {
						t.Errorf("block %d was sent after %v, want %v", p.Index, time.Since(start), want)
					}
					if int(p.Index) != n || !bytes.Equal(p.Data, data[n*block:(n+1)*block]) || p.CRC != chunk.Checksum(p.Data) {
						t.Errorf("send %d: block %d, or wrong data", n, p.Index)
					}
					n++
					return nil
				})
				if err != nil || n != 8 {
					t.Errorf("got %d blocks, %v", n, err)
				}
			})
		})
	}
}

func TestFetchResumesAtTheMissingBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		var requested []string
		r := newFixture(t, 8, func(c *Config) {
			c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				requested = append(requested, req.Span.String())
				if len(requested) > 3 {
					return chunk.ErrNotCached
				}
				for b := req.Span.First; b < req.Span.First+2; b++ {
					if err := d(blockOf(data, b)); err != nil {
						return err
					}
				}
				return errors.New("connection reset")
			})
		})
		defer r.shutdown(t)
		var obj chunk.Object
		obj, data = r.put("k", 512<<10)
		f := r.open(t, obj)
		defer f.Close()
		wantRead(t, f, data, 0, len(data))
		if got, want := strings.Join(requested, ", "), "blocks 0+8, blocks 2+6, blocks 4+4, blocks 6+2"; got != want {
			t.Errorf("peer requests: %s; want %s", got, want)
		}
		if got := r.origin.Gets(); len(got) != 1 || got[0].Off != 6*block || got[0].N != 2*block {
			t.Errorf("origin requests: %v; want the last two blocks", got)
		}
		if got := r.Stats().ReadBytes[FromPeer].Load(); got != 6*block {
			t.Errorf("bytes from peers: got %d, want %d", got, 6*block)
		}
	})
}

func TestOnlyTransientErrorsAreRetried(t *testing.T) {
	for _, class := range []error{objstore.ErrChanged, objstore.ErrPermission, objstore.ErrNotExist, errors.New("broken pipe"), objstore.ErrThrottled} {
		t.Run(class.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFixture(t, 8, func(c *Config) {
					c.Peers = fetcherFunc(func(context.Context, chunk.Request, chunk.Deliver) error { return chunk.ErrNotCached })
					c.Origin = fetcherFunc(func(context.Context, chunk.Request, chunk.Deliver) error { return fmt.Errorf("get: %w", class) })
				})
				defer r.shutdown(t)
				obj, _ := r.put("k", 100)
				f := r.open(t, obj)
				defer f.Close()
				start := time.Now()
				_, err := f.ReadAt(t.Context(), make([]byte, 10), 0)
				if !errors.Is(err, class) || !strings.Contains(err.Error(), "s3://b/k") {
					t.Errorf("got %v, want class %q and the object's name", err, class)
				}
				took := time.Since(start)
				if objstore.IsPermanent(class) && took != 0 {
					t.Errorf("a permanent error took %v", took)
				}
				if !objstore.IsPermanent(class) && took != time.Minute {
					t.Errorf("gave up after %v, want about %v", took, DefaultProgressTimeout)
				}
				req := peerRequest(obj, "p")
				req.Span.Count = 1
				if _, err := r.collect(t.Context(), req); !errors.Is(err, class) {
					t.Errorf("serve: got %v, want class %q", err, class)
				}
			})
		})
	}
}

// SEMANTICS I1: A signal such as SIGINT interrupts a read promptly, even if the origin does not respond. Routine
// signals (a language runtime's preemption, profiling timers, SIGCHLD and SIGWINCH) do not interrupt any call.
func TestInterruptedReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 8, nil)
		defer r.shutdown(t)
		obj, data := r.put("k", 512<<10)
		f := r.open(t, obj)
		defer func() { f.Close() }()
		gate := r.origin.Hold(objstore.OpGet)

		interrupt := func() error {
			ctx, cancel := context.WithCancel(t.Context())
			done := make(chan error)
			go func() {
				_, err := f.ReadAt(ctx, make([]byte, len(data)), 0)
				done <- err
			}()
			synctest.Wait()
			cancel()
			return <-done
		}
		// The fetch continues for another reader.
		var wg sync.WaitGroup
		wg.Go(func() { wantRead(t, f, data, 0, len(data)) })
		synctest.Wait()
		if err := interrupt(); !errors.Is(err, context.Canceled) {
			t.Errorf("interrupted: got %v", err)
		}
		time.Sleep(2 * linger)
		gate.Open()
		wg.Wait()
		if got := r.origin.Requests(objstore.OpGet); got != 1 {
			t.Errorf("requests: got %d, want 1", got)
		}

		// A fetch without waiters lingers, so a repeated read can join it.
		obj, data = r.put("l", 512<<10)
		r.origin.ResetCounts()
		f.Close()
		f = r.open(t, obj)
		gate = r.origin.Hold(objstore.OpGet)
		interrupt()
		if r.Stats().Fetching.Load() != 1 {
			t.Error("fetch did not linger")
		}
		wg.Go(func() { wantRead(t, f, data, 0, len(data)) })
		time.Sleep(2 * linger)
		gate.Open()
		wg.Wait()
		if got := r.origin.Requests(objstore.OpGet); got != 1 {
			t.Errorf("requests: got %d, want 1", got)
		}

		obj, data = r.put("m", 512<<10)
		f.Close()
		f = r.open(t, obj)
		gate = r.origin.Hold(objstore.OpGet)
		interrupt()
		time.Sleep(2 * linger)
		synctest.Wait()
		if r.Stats().Fetching.Load() != 0 || r.Stats().Abandoned.Load() != 1 {
			t.Error("unneeded fetch was not canceled")
		}
		gate.Open()
	})
}

func TestReadFetchesChunksConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		r := newFixture(t, 16, func(c *Config) {
			c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				return slowFetcher(data, time.Second)(ctx, req, d)
			})
		})
		defer r.shutdown(t)
		var obj chunk.Object
		obj, data = r.put("k", 4*512<<10)
		f := r.open(t, obj)
		defer f.Close()
		start := time.Now()
		wantRead(t, f, data, 0, len(data))
		if took := time.Since(start); took != 8*time.Second {
			t.Errorf("took %v, want the time of one chunk", took)
		}
	})
}

func TestStalledBodiesHoldNoBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 4, nil)
		obj, data := r.put("k", 512<<10)
		stall := make(chan struct{})
		slow := &OriginFetcher{Geometry: small, Arena: r.arena, Origins: oneStore{stallingStore{r.origin, stall}}}
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() {
				err := slow.Fetch(t.Context(), peerRequest(obj, ""), func(chunk.Block) error { return nil })
				if !errors.Is(err, io.ErrUnexpectedEOF) {
					t.Errorf("got %v, want unexpected EOF", err)
				}
			})
		}
		synctest.Wait()
		f := r.open(t, obj)
		wantRead(t, f, data, 0, len(data))
		f.Close()
		close(stall)
		wg.Wait()
		r.shutdown(t)
	})
}

// A stallingStore returns bodies that block until wait is closed and then end early.
type stallingStore struct {
	objstore.Store
	wait chan struct{}
}

func (s stallingStore) Get(context.Context, string, string, int64, int64) (io.ReadCloser, error) {
	return io.NopCloser(s), nil
}

func (s stallingStore) Read([]byte) (int, error) {
	<-s.wait
	return 0, io.EOF
}

func TestOnlyIfCached(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		r := newFixture(t, 8, func(c *Config) {
			c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				return slowFetcher(data, time.Second)(ctx, req, d)
			})
		})
		defer r.shutdown(t)
		var obj chunk.Object
		obj, data = r.put("k", 512<<10)
		cachedOnly := func(level chunk.Level, span chunk.Span) ([]chunk.Block, error) {
			req := peerRequest(obj, "p")
			req.Level = level
			req.OnlyIfCached, req.Span = true, span
			return r.collect(t.Context(), req)
		}
		if got, err := cachedOnly(readerLevel, chunk.Span{Count: 8}); len(got) != 0 || !errors.Is(err, chunk.ErrNotCached) {
			t.Errorf("uncached span: %d blocks, %v", len(got), err)
		}
		if r.Stats().Fetches.Load() != 0 {
			t.Error("OnlyIfCached request started a fetch")
		}
		f := r.open(t, obj)
		defer f.Close()
		var wg sync.WaitGroup
		wg.Go(func() { wantRead(t, f, data, 0, 4*block) })
		time.Sleep(1500 * time.Millisecond) // block 0 has arrived; 1 to 3 are pending
		start := time.Now()
		if got, err := cachedOnly(chunk.LevelOwner, chunk.Span{Count: 4}); len(got) != 1 || !errors.Is(err, chunk.ErrNotCached) || time.Since(start) != 0 {
			t.Errorf("request at the fetch's level: %d blocks, %v after %v", len(got), err, time.Since(start))
		}
		if got, err := cachedOnly(readerLevel, chunk.Span{Count: 4}); len(got) != 4 || err != nil {
			t.Errorf("pending span: %d blocks, %v", len(got), err)
		}
		if got, err := cachedOnly(readerLevel, chunk.Span{Count: 8}); len(got) != 4 || !errors.Is(err, chunk.ErrNotCached) {
			t.Errorf("partly cached span: %d blocks, %v", len(got), err)
		}
		wg.Wait()

		ctx, cancel := context.WithCancel(t.Context())
		req := peerRequest(obj, "p")
		req.OnlyIfCached, req.Span = true, chunk.Span{Count: 8}
		if err := r.ServeBlocks(ctx, req, func(chunk.BlockRef) error { cancel(); return nil }); err == nil {
			t.Error("a canceled, incomplete response reported success")
		}
	})
}

func TestCloseUnblocksReaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFixture(t, 8, nil)
		obj, data := r.put("k", 512<<10)
		f := r.open(t, obj)
		gate := r.origin.Hold(objstore.OpGet)
		done := make(chan error)
		go func() {
			_, err := f.ReadAt(t.Context(), make([]byte, len(data)), 0)
			done <- err
		}()
		synctest.Wait()
		r.Close()
		if err := <-done; !errors.Is(err, ErrClosed) {
			t.Errorf("got %v, want ErrClosed", err)
		}
		if _, err := f.ReadAt(t.Context(), make([]byte, 1), 0); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
		if _, err := r.Open(obj); !errors.Is(err, ErrClosed) {
			t.Errorf("open after Close: got %v, want ErrClosed", err)
		}
		f.Prefetch(0, 100)
		f.Close()
		f.Close()
		gate.Open()
		r.shutdown(t)
	})
}

// Canceling a request before it returns would close its connection.
func TestFetchIsNotCancelledByItsOwnLastBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		r := newFixture(t, 8, func(c *Config) {
			c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				err := slowFetcher(data, time.Second)(ctx, req, d)
				if ctx.Err() != nil {
					t.Error("fetch was canceled on delivery of its last block")
				}
				return err
			})
		})
		defer r.shutdown(t)
		var obj chunk.Object
		obj, data = r.put("k", 512<<10)
		f := r.open(t, obj)
		defer f.Close()
		wantRead(t, f, data, 0, len(data))
		synctest.Wait() // the shutdown would cancel the fetch too
	})
}

// An owner does not ask a node that lacks an object, so any block that the node could serve must count.
func TestLacks(t *testing.T) {
	for _, hasDisk := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			r := newFixture(t, 16, func(cfg *Config) {
				if !hasDisk {
					cfg.Disk = nil
				}
			})
			defer r.shutdown(t)
			obj, _ := r.put("k", chunkBytes)
			check := func(when string, want bool) {
				synctest.Wait()
				if got := r.Lacks(obj.ID()); got != want {
					t.Errorf("disk %t, %s: Lacks = %t", hasDisk, when, got)
				}
			}
			check("at first", true)
			gate := r.origin.Hold(objstore.OpGet)
			go r.collect(t.Context(), chunk.Request{
				Object: obj, ID: obj.ID(), Span: chunk.Span{First: 1, Count: 1}, Level: chunk.LevelOwner + 1,
			})
			check("during a download", false)
			gate.Open()
			time.Sleep(time.Second)
			check("with one block", false)
			r.DropFromMemory(obj)
			check("with nothing in memory", !hasDisk)
		})
	}
}
