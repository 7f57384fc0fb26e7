package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"go.uber.org/goleak"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// A fixture is a server and a client.
type fixture struct {
	*fakeStore
	server ServerConfig
	sender *Server
	client *Client
	to     Target
	stats  *Stats // server counters

	serving sync.WaitGroup // running handlers
}

// handler wraps h so that settle can wait for it.
func (r *fixture) handler(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.serving.Add(1)
		defer r.serving.Done()
		h.ServeHTTP(w, req)
	})
}

// settle waits for running handlers, which update counters after the client has its data.
func (r *fixture) settle() { r.serving.Wait() }

// start serves l over loopback TCP, where sendfile is available.
func start(t testing.TB, l *fakeStore, change func(*ServerConfig, *ClientConfig)) *fixture {
	t.Helper()
	sc := ServerConfig{Self: "server", Geometry: small, Blocks: l, Stats: new(Stats)}
	cc := ClientConfig{Self: "client", Geometry: small, Security: testSecurity(t, 'a', true), Stats: new(Stats)}
	if change != nil {
		change(&sc, &cc)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := NewPort(ln, cc.Security, sc.Stats)
	sender := NewServer(sc)
	srv := sender.HTTP()
	ctx, cancel := context.WithCancel(context.Background())
	r := &fixture{fakeStore: l, server: sc, sender: sender, client: NewClient(cc), to: Target{ID: "server", Addr: ln.Addr().String()}, stats: sc.Stats}
	srv.Handler = r.handler(srv.Handler)
	var wg sync.WaitGroup
	wg.Go(func() { _ = port.Run(ctx) })
	wg.Go(func() { _ = srv.Serve(port.HTTP1()) })
	t.Cleanup(func() {
		r.client.Close()
		srv.Close()
		cancel()
		wg.Wait()
		if n := sc.Stats.ConnectionsInUse.Load(); n != 0 {
			t.Errorf("%d connections are still open", n)
		}
	})
	return r
}

// fetch verifies the blocks of req and returns their arrival order.
func (r *fixture) fetch(t testing.TB, req Request) (order []uint32, err error) {
	t.Helper()
	err = r.client.Fetch(t.Context(), r.to, req, func(b chunk.Block) error {
		off, n := small.Bytes(r.object.Size, chunk.Span{First: b.Index, Count: 1})
		if !bytes.Equal(b.Data, r.data[off:off+n]) || b.CRC != chunk.Checksum(b.Data) {
			t.Errorf("block %d has wrong data", b.Index)
		}
		order = append(order, b.Index)
		return nil
	})
	return order, err
}

func TestSendfile(t *testing.T) {
	r := start(t, newFakeStore(t, 1<<20+100, true), nil)
	r.order = func(s chunk.Span) []uint32 {
		var o []uint32
		for b := s.First; b < s.End(); b++ {
			o = append(o, b)
		}
		slices.Reverse(o)
		return o
	}
	for i := range uint32(3) {
		order, err := r.fetch(t, r.request(i))
		if err != nil {
			t.Fatal(err)
		}
		if want := r.order(r.request(i).Span); !slices.Equal(order, want) {
			t.Errorf("chunk %d came as %v, want %v", i, order, want)
		}
	}
	r.settle()
	s := r.stats
	// Package net/http copies up to 512 bytes of each body.
	if calls := s.SendfileCalls.Load(); calls != 17 {
		t.Errorf("%d blocks by sendfile, want 17", calls)
	}
	if n, all := s.SendfileBytes.Load(), int64(len(r.data)); n < all-3*512 || s.SentBytes.Load() != all {
		t.Errorf("%d of %d bytes by sendfile, %d sent", n, all, s.SentBytes.Load())
	}
	if got := r.client.Stats().ReceivedBytes.Load(); got != int64(len(r.data)) {
		t.Errorf("%d bytes received", got)
	}
	if at, _ := r.file.Seek(0, io.SeekCurrent); at != 0 {
		t.Errorf("the store's file moved to %d", at)
	}
}

func TestManyResponsesShareOneFile(t *testing.T) {
	r := start(t, newFakeStore(t, 2<<20, true), nil)
	var wg sync.WaitGroup
	for range 8 {
		for i := range uint32(4) {
			wg.Go(func() {
				if _, err := r.fetch(t, r.request(i)); err != nil {
					t.Error(err)
				}
			})
		}
	}
	wg.Wait()
	r.settle()
	if n := r.stats.SendfileBytes.Load(); n < 8*(2<<20)-32*512 {
		t.Errorf("%d bytes by sendfile", n)
	}
}

func TestBlocksFromMemory(t *testing.T) {
	r := start(t, newFakeStore(t, 300<<10, false), nil)
	req := r.request(0)
	req.Access = chunk.Access{Identity: "tenant", Presigned: chunk.NewPresignedURL("https://presigned")}
	order, err := r.fetch(t, req)
	if err != nil || len(order) != 5 {
		t.Fatalf("%v, %v", order, err)
	}
	r.settle()
	if got := r.requests[0]; got.From != "client" || got.Level != req.Level || got.ID != req.ID || got.Access != req.Access {
		t.Errorf("the store received a request %+v", got)
	}
	if r.stats.CopiedBytes.Load() != 300<<10 || r.stats.SendfileCalls.Load() != 0 {
		t.Error("blocks from memory were not counted as copied")
	}
}

// A truncated file aborts the response after the complete blocks.
func TestTruncatedFile(t *testing.T) {
	r := start(t, newFakeStore(t, 512<<10, true), nil)
	if err := os.Truncate(r.file.Name(), 200<<10); err != nil {
		t.Fatal(err)
	}
	order, err := r.fetch(t, r.request(0))
	if !errors.Is(err, ErrUnreachable) || len(order) != 3 {
		t.Errorf("%v, %v", order, err)
	}
}

func TestRemoteErrors(t *testing.T) {
	for _, class := range []error{chunk.ErrNotCached, objstore.ErrChanged, objstore.ErrPermission, objstore.ErrNotExist,
		objstore.ErrThrottled, objstore.ErrNoBucket, objstore.ErrCredentials} {
		r := start(t, newFakeStore(t, 100<<10, false), func(_ *ServerConfig, c *ClientConfig) { c.Security.PlaintextBlocks = false })
		r.before = func(context.Context, int) error { return fmt.Errorf("get b/k.tar: %w", class) }
		order, err := r.fetch(t, r.request(0))
		if !errors.Is(err, class) || len(order) != 0 {
			t.Errorf("%v arrives as %v", class, err)
		}
		var remote *RemoteError
		if !errors.As(err, &remote) || remote.Peer != "server" || !strings.Contains(err.Error(), "get b/k.tar") {
			t.Errorf("%v arrives as %#v", class, err)
		}
	}
}

func TestFailureInTheMiddle(t *testing.T) {
	r := start(t, newFakeStore(t, 512<<10, true), nil)
	r.before = func(_ context.Context, sent int) error {
		if sent == 5 {
			return errors.New("disk is gone")
		}
		return nil
	}
	order, err := r.fetch(t, r.request(0))
	if !errors.Is(err, ErrUnreachable) || len(order) != 5 {
		t.Errorf("%v, %v", order, err)
	}
}

// SEMANTICS B3: A node never returns, forwards or stores a block that has the wrong checksum, length, range or
// version, or that a killed daemon left half written. If the bad block came from a peer or a disk, the node fetches
// the block from another source.
func TestCorruptionIsReported(t *testing.T) {
	r := start(t, newFakeStore(t, 512<<10, false), nil)
	r.change = func(p *chunk.BlockRef) {
		if p.Index == 2 {
			p.Data = bytes.Clone(p.Data)
			p.Data[7] ^= 0x40
		}
	}
	order, err := r.fetch(t, r.request(0))
	if !errors.Is(err, chunk.ErrCorrupt) || !slices.Equal(order, []uint32{0, 1}) {
		t.Errorf("%v, %v", order, err)
	}
	r.settle()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.suspects, []uint32{2}) {
		t.Errorf("suspects %v", r.suspects)
	}
	if r.client.Stats().CorruptBlocks.Load() != 1 || r.stats.CorruptionReports.Load() != 1 {
		t.Error("not counted")
	}
}

func TestServerValidatesBlocks(t *testing.T) {
	for name, change := range map[string]func(*chunk.BlockRef){
		"length":  func(p *chunk.BlockRef) { p.Len-- },
		"bytes":   func(p *chunk.BlockRef) { p.Data = p.Data[1:] },
		"foreign": func(p *chunk.BlockRef) { p.Index += 8 },
		"twice":   func(p *chunk.BlockRef) { p.Index = 0 },
	} {
		r := start(t, newFakeStore(t, 1<<20, false), nil)
		r.change = change
		if _, err := r.fetch(t, r.request(0)); err == nil {
			t.Errorf("%s: no error", name)
		}
	}
}

func TestDeliverEndsTheFetch(t *testing.T) {
	r := start(t, newFakeStore(t, 512<<10, true), nil)
	full := errors.New("disk full")
	n := 0
	err := r.client.Fetch(t.Context(), r.to, r.request(0), func(chunk.Block) error {
		n++
		if n == 3 {
			return full
		}
		return nil
	})
	if !errors.Is(err, full) || !errors.As(err, new(*DeliverError)) || n != 3 {
		t.Errorf("%d blocks, %v", n, err)
	}
}

func TestBusy(t *testing.T) {
	inside, leave := make(chan struct{}), make(chan struct{})
	r := start(t, newFakeStore(t, 100<<10, false), func(s *ServerConfig, _ *ClientConfig) { s.MaxStreams = 1 })
	r.before = func(_ context.Context, sent int) error {
		if sent == 0 {
			inside <- struct{}{}
			<-leave
		}
		return nil
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := r.fetch(t, r.request(0)); err != nil {
			t.Error(err)
		}
	})
	<-inside
	_, err := r.fetch(t, r.request(0))
	var remote *RemoteError
	if !errors.As(err, &remote) || !errors.Is(err, ErrBusy) {
		t.Errorf("%v", err)
	}
	close(leave)
	wg.Wait()
}

func TestRedirect(t *testing.T) {
	r := start(t, newFakeStore(t, 100<<10, false), func(s *ServerConfig, _ *ClientConfig) {
		s.Admit = func(context.Context, Request) (Admission, error) { return nil, &RedirectError{RepeatedBlocks: 7} }
	})
	_, err := r.fetch(t, r.request(0))
	if redirect, ok := errors.AsType[*RedirectError](err); !ok || redirect.RepeatedBlocks != 7 {
		t.Errorf("Fetch = %#v, want a redirect with 7 repeated blocks", err)
	}
}

// limitedAdmission is revoked after a number of blocks.
type limitedAdmission struct {
	blocks int
	closed chan struct{}
}

func (a *limitedAdmission) Revoked() bool { a.blocks--; return a.blocks < 0 }
func (a *limitedAdmission) Close()        { close(a.closed) }

func TestRevokedAdmission(t *testing.T) {
	for _, blocks := range []int{0, 2, 4} {
		a := &limitedAdmission{blocks, make(chan struct{})}
		r := start(t, newFakeStore(t, 200<<10, false), func(s *ServerConfig, _ *ClientConfig) {
			s.Admit = func(context.Context, Request) (Admission, error) { return a, nil }
		})
		order, err := r.fetch(t, r.request(0))
		if len(order) != blocks || (err == nil) != (blocks == 4) || errors.As(err, new(*RedirectError)) != (blocks == 0) {
			t.Errorf("revoked after %d of 4 blocks: Fetch = %v, %v", blocks, order, err)
		}
		<-a.closed
	}
}

func TestProbesAndPromotion(t *testing.T) {
	inBubble(t, 200<<10, nil, func(t *testing.T, r *fixture) {
		req := r.request(0).Request
		if err := r.client.Ping(t.Context(), r.to); err != nil {
			t.Errorf("Ping = %v", err)
		}
		if p, err := r.client.Probe(t.Context(), r.to, req); p.CachedBlocks != 4 || err != nil {
			t.Errorf("Probe = %+v, %v; want 4 cached blocks", p, err)
		}
		if err := r.client.Promote(t.Context(), r.to, req); err != nil || !slices.Equal(r.promoted, []chunk.Span{req.Span}) {
			t.Errorf("Promote = %v; promoted %v, want %v", err, r.promoted, req.Span)
		}
	})
}

func TestMismatchedServer(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*ServerConfig, *ClientConfig)
		want   error
	}{
		"another member has the address":  {func(s *ServerConfig, _ *ClientConfig) { s.Self = "newcomer" }, ErrMisdirected},
		"a server with other chunk sizes": {func(s *ServerConfig, _ *ClientConfig) { s.Geometry = chunk.DefaultGeometry() }, objstore.ErrInvalid},
	} {
		t.Run(name, func(t *testing.T) {
			r := start(t, newFakeStore(t, 100<<10, false), c.change)
			if _, err := r.fetch(t, r.request(0)); !errors.Is(err, c.want) {
				t.Errorf("%v, want %v", err, c.want)
			}
		})
	}
	t.Run("no secret on either side", func(t *testing.T) {
		r := start(t, newFakeStore(t, 100<<10, false), func(s *ServerConfig, c *ClientConfig) { c.Security = Security{} })
		if _, err := r.fetch(t, r.request(0)); err != nil {
			t.Error(err)
		}
	})
}

func TestConnectionRefused(t *testing.T) {
	r := start(t, newFakeStore(t, 100<<10, false), nil)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r.to.Addr = ln.Addr().String()
	ln.Close()
	if _, err := r.fetch(t, r.request(0)); !errors.Is(err, ErrUnreachable) {
		t.Errorf("%v", err)
	}
}

// countingBuffers counts the buffers in use.
type countingBuffers struct {
	inUse atomic.Int64
	back  chan struct{} // signaled by Put
}

func (m *countingBuffers) Get(context.Context) ([]byte, error) {
	m.inUse.Add(1)
	return make([]byte, small.BlockBytes), nil
}

func (m *countingBuffers) Put([]byte) {
	m.inUse.Add(-1)
	m.back <- struct{}{}
}

func TestWaitingHoldsNoBuffer(t *testing.T) {
	m := countingBuffers{back: make(chan struct{}, 8)}
	r := start(t, newFakeStore(t, 512<<10, true), func(_ *ServerConfig, c *ClientConfig) { c.Buffers = &m })
	r.before = func(_ context.Context, sent int) error {
		if sent > 0 {
			<-m.back // the client is now waiting for the next block
			if n := m.inUse.Load(); n != 0 {
				t.Errorf("%d buffers are in use", n)
			}
		}
		return nil
	}
	if order, err := r.fetch(t, r.request(0)); err != nil || len(order) != 8 || m.inUse.Load() != 0 {
		t.Errorf("%v, %v, %d buffers are in use", order, err, m.inUse.Load())
	}
}

func TestPlaintextResponsesOmitErrorMessages(t *testing.T) {
	r := start(t, newFakeStore(t, 100<<10, false), nil)
	r.before = func(context.Context, int) error { return fmt.Errorf("key AKIA: %w", objstore.ErrPermission) }
	if _, err := r.fetch(t, r.request(0)); !errors.Is(err, objstore.ErrPermission) || strings.Contains(err.Error(), "AKIA") {
		t.Errorf("Fetch = %v, want ErrPermission without the message", err)
	}
}

type countedWriter struct {
	io.Writer
	calls int
}

func (w *countedWriter) Write(p []byte) (int, error) {
	w.calls++
	return w.Writer.Write(p)
}

func TestSmallFileIsSentWithOneWrite(t *testing.T) {
	for _, size := range []int{1, 511, 512, 3000, int(small.BlockBytes)} {
		r := start(t, newFakeStore(t, size, true), func(_ *ServerConfig, c *ClientConfig) {
			c.Security = testSecurity(t, 'a', false)
		})
		var counted countedWriter
		r.before = func(ctx context.Context, _ int) error {
			conn := ctx.Value(connKey{}).(*serverConn)
			counted.Writer = conn.w
			conn.w = &counted
			return nil
		}
		_, err := r.fetch(t, r.request(0))
		r.settle()
		if err != nil || counted.calls != 1 {
			t.Errorf("%d bytes took %d writes: %v", size, counted.calls, err)
		}
	}
}
