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

// first chunk, all of it, as a peer asks for it.
func ask(obj chunk.Object, from string) chunk.Request {
	return chunk.Request{Object: obj, ID: obj.ID(), Span: chunk.Span{Count: 8}, Level: readerLevel, From: from}
}

func TestBlocksGoOnAsTheyArrive(t *testing.T) {
	for _, mode := range []string{"disk", "memory"} {
		t.Run(mode, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var up fetcherFunc
				r := newRig(t, 8, func(c *Config) {
					c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error { return up(ctx, req, d) })
				})
				defer r.shut(t)
				r.tier.full = mode != "disk"
				obj, data := r.put("k", 512<<10)
				up = slowly(data, time.Second)
				began := time.Now()
				n := 0
				err := r.ServeBlocks(t.Context(), ask(obj, "p"), func(p chunk.BlockRef) error {
					if want := time.Duration(n+1) * time.Second; time.Since(began) != want {
						t.Errorf("block %d went on after %v, want %v", p.Index, time.Since(began), want)
					}
					if int(p.Index) != n || !bytes.Equal(p.Data, data[n*block:(n+1)*block]) || p.CRC != chunk.Checksum(p.Data) {
						t.Errorf("piece %d: block %d, or not the right bytes", n, p.Index)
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
		var asked []string
		r := newRig(t, 8, func(c *Config) {
			c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				asked = append(asked, req.Span.String())
				if len(asked) > 3 {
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
		defer r.shut(t)
		var obj chunk.Object
		obj, data = r.put("k", 512<<10)
		f := r.open(t, obj)
		defer f.Close()
		wantRead(t, f, data, 0, len(data))
		if got, want := strings.Join(asked, ", "), "blocks 0+8, blocks 2+6, blocks 4+4, blocks 6+2"; got != want {
			t.Errorf("asked peers for %s; want %s", got, want)
		}
		if got := r.origin.Gets(); len(got) != 1 || got[0].Off != 6*block || got[0].N != 2*block {
			t.Errorf("asked the origin for %v; want the last two blocks", got)
		}
		if got := r.Stats().ReadBytes[FromPeer].Load(); got != 6*block {
			t.Errorf("bytes from peers: got %d, want %d", got, 6*block)
		}
	})
}

func TestFinalErrorsPassAtOnceAndTransientOnesAfterTheBudget(t *testing.T) {
	for _, class := range []error{objstore.ErrChanged, objstore.ErrPermission, objstore.ErrNotExist, errors.New("broken pipe"), objstore.ErrThrottled} {
		t.Run(class.Error(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, 8, func(c *Config) {
					c.Peers = fetcherFunc(func(context.Context, chunk.Request, chunk.Deliver) error { return chunk.ErrNotCached })
					c.Origin = fetcherFunc(func(context.Context, chunk.Request, chunk.Deliver) error { return fmt.Errorf("get: %w", class) })
				})
				defer r.shut(t)
				obj, _ := r.put("k", 100)
				f := r.open(t, obj)
				defer f.Close()
				began := time.Now()
				_, err := f.ReadAt(t.Context(), make([]byte, 10), 0)
				if !errors.Is(err, class) || !strings.Contains(err.Error(), "s3://b/k") {
					t.Errorf("got %v, want class %q and the object's name", err, class)
				}
				took := time.Since(began)
				if objstore.IsPermanent(class) && took != 0 {
					t.Errorf("a final error took %v", took)
				}
				if !objstore.IsPermanent(class) && (took < DefaultProgressTimeout || took > DefaultProgressTimeout) {
					t.Errorf("gave up after %v, want about %v", took, DefaultProgressTimeout)
				}
				req := ask(obj, "p")
				req.Span.Count = 1
				if _, err := r.collect(t.Context(), req); !errors.Is(err, class) {
					t.Errorf("lend: got %v, want class %q", err, class)
				}
			})
		})
	}
}

// SEMANTICS I1: A read interrupted by a signal such as SIGINT returns promptly, regardless of the
// origin.
func TestInterruptedReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 8, nil)
		defer r.shut(t)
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
		// Another reader waits: the fetch goes on.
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

		// Nobody else waits: it ends after a while, but serves who comes before that.
		obj, data = r.put("l", 512<<10)
		r.origin.ResetCounts()
		f.Close()
		f = r.open(t, obj)
		gate = r.origin.Hold(objstore.OpGet)
		interrupt()
		if r.Stats().Fetching.Load() != 1 {
			t.Error("the fetch ended with its reader at once")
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
			t.Error("the fetch goes on though nobody wants it")
		}
		gate.Open()
	})
}

func TestReadOverManyChunksAsksForThemAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		r := newRig(t, 16, func(c *Config) {
			c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				return slowly(data, time.Second)(ctx, req, d)
			})
		})
		defer r.shut(t)
		var obj chunk.Object
		obj, data = r.put("k", 4*512<<10)
		f := r.open(t, obj)
		defer f.Close()
		began := time.Now()
		wantRead(t, f, data, 0, len(data))
		if took := time.Since(began); took != 8*time.Second {
			t.Errorf("took %v, want the time of one chunk", took)
		}
	})
}

// A body that stalls between blocks holds no buffer: others get on with two.
func TestStalledBodiesHoldNoBuffers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 4, nil)
		obj, data := r.put("k", 512<<10)
		stall := make(chan struct{})
		slow := &OriginFetcher{Geometry: small, Arena: r.arena, Origins: oneStore{stalling{r.origin, stall}}}
		var wg sync.WaitGroup
		for range 10 {
			wg.Go(func() {
				err := slow.Fetch(t.Context(), ask(obj, ""), func(chunk.Block) error { return nil })
				if !errors.Is(err, io.ErrUnexpectedEOF) {
					t.Errorf("got %v, want an unexpected end", err)
				}
			})
		}
		synctest.Wait()
		f := r.open(t, obj)
		wantRead(t, f, data, 0, len(data))
		f.Close()
		close(stall)
		wg.Wait()
		r.shut(t)
	})
}

// stalling is a store whose bodies wait, then end.
type stalling struct {
	objstore.Store
	wait chan struct{}
}

func (s stalling) Get(context.Context, string, string, int64, int64) (io.ReadCloser, error) {
	return io.NopCloser(s), nil
}

func (s stalling) Read([]byte) (int, error) {
	<-s.wait
	return 0, io.EOF
}

func TestHeldOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		r := newRig(t, 8, func(c *Config) {
			c.Peers = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				return slowly(data, time.Second)(ctx, req, d)
			})
		})
		defer r.shut(t)
		var obj chunk.Object
		obj, data = r.put("k", 512<<10)
		held := func(level chunk.Level, span chunk.Span) ([]chunk.Block, error) {
			req := ask(obj, "p")
			req.Level = level
			req.OnlyIfCached, req.Span = true, span
			return r.collect(t.Context(), req)
		}
		if got, err := held(readerLevel, chunk.Span{Count: 8}); len(got) != 0 || !errors.Is(err, chunk.ErrNotCached) {
			t.Errorf("of what nobody has: %d blocks, %v", len(got), err)
		}
		if r.Stats().Fetches.Load() != 0 {
			t.Error("a question for held blocks started a fetch")
		}
		f := r.open(t, obj)
		defer f.Close()
		var wg sync.WaitGroup
		wg.Go(func() { wantRead(t, f, data, 0, 4*block) })
		time.Sleep(1500 * time.Millisecond) // block 0 is here, 1 to 3 on their way
		began := time.Now()
		if got, err := held(chunk.LevelOwner, chunk.Span{Count: 4}); len(got) != 1 || !errors.Is(err, chunk.ErrNotCached) || time.Since(began) != 0 {
			t.Errorf("to the one from whom they come: %d blocks, %v after %v", len(got), err, time.Since(began))
		}
		if got, err := held(readerLevel, chunk.Span{Count: 4}); len(got) != 4 || err != nil {
			t.Errorf("of what is on its way: %d blocks, %v", len(got), err)
		}
		if got, err := held(readerLevel, chunk.Span{Count: 8}); len(got) != 4 || !errors.Is(err, chunk.ErrNotCached) {
			t.Errorf("of more than is held: %d blocks, %v", len(got), err)
		}
		wg.Wait()
	})
}

func TestCloseEndsThoseWhoWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, 8, nil)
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
		r.shut(t)
	})
}

// The upstream's context lives until it returns, last block or not: a cancelled
// one would cost the connection.
func TestFetchIsNotCancelledByItsOwnLastBlock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var data []byte
		r := newRig(t, 8, func(c *Config) {
			c.Origin = fetcherFunc(func(ctx context.Context, req chunk.Request, d chunk.Deliver) error {
				err := slowly(data, time.Second)(ctx, req, d)
				if ctx.Err() != nil {
					t.Error("cancelled by its last block")
				}
				return err
			})
		})
		defer r.shut(t)
		var obj chunk.Object
		obj, data = r.put("k", 512<<10)
		f := r.open(t, obj)
		defer f.Close()
		wantRead(t, f, data, 0, len(data))
	})
}
