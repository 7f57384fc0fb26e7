package transfer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/tlsbatch"
	"github.com/shardwell/shardwell/peer/connlimit"
	"github.com/shardwell/shardwell/peer/mtls"
)

// testSecurity returns TLS settings for the cluster whose secret is a repeated letter.
func testSecurity(t testing.TB, letter byte, plaintext bool) Security {
	t.Helper()
	b, err := mtls.Derive(mtls.PeerName, [][]byte{bytes.Repeat([]byte{letter}, 32)})
	if err != nil {
		t.Fatal(err)
	}
	return Security{TLS: mtls.New(b), PlaintextBlocks: plaintext}
}

// An echoPort is a Port on loopback that echoes its input for both protocols.
type echoPort struct {
	addr     string
	admitted atomic.Int64
}

func startEchoPort(t *testing.T, s Security) *echoPort {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	e, p := &echoPort{addr: l.Addr().String()}, NewPort(l, s, nil)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { _ = p.Run(t.Context()) })
	for _, l := range []net.Listener{p.HTTP1(), p.HTTP2()} {
		wg.Go(func() {
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				e.admitted.Add(1)
				wg.Go(func() { _, _ = io.Copy(c, c); c.Close() })
			}
		})
	}
	return e
}

// echo sends message on a new connection and checks that it comes back.
func (e *echoPort) echo(ctx context.Context, dial DialFunc, message string) error {
	c, err := dial(ctx, e.addr)
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer c.Close()
	wg.Go(func() { _, _ = c.Write([]byte(message)) })
	got := make([]byte, len(message))
	if _, err := io.ReadFull(c, got); err != nil {
		return err
	}
	if string(got) != message {
		return errors.New("response differs from request")
	}
	return nil
}

func dialLoopback(ctx context.Context, addr string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", addr)
}

// A capture records the bytes on the wire.
type capture struct{ sent, received bytes.Buffer }

func (w *capture) dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := dialLoopback(ctx, addr)
	return &duplexConn{Conn: c, r: io.TeeReader(c, &w.received), w: io.MultiWriter(&w.sent, c)}, err
}

// SEMANTICS C5: Nodes authenticate every request from a peer, and communicate over mutual TLS 1.3. The exception is
// that two nodes with `--peer-plaintext-data` do not encrypt the responses that carry blocks. A node without a
// cluster secret listens only on the loopback interface, unless `--insecure` is set.
func TestCapturedTraffic(t *testing.T) {
	const message = "X-Amz-Security-Token=confidential"
	for i := range 8 {
		client, server, rpc := i&1 != 0, i&2 != 0, i&4 != 0
		t.Run(fmt.Sprintf("clientPlaintext=%v,serverPlaintext=%v,rpc=%v", client, server, rpc), func(t *testing.T) {
			e, s := startEchoPort(t, testSecurity(t, 'a', server)), testSecurity(t, 'a', client)
			var wire capture
			dial := s.dialBlocks(wire.dial)
			if rpc {
				dial = s.dialer(wire.dial, protoRPC)
			}
			if err := e.echo(t.Context(), dial, message); err != nil {
				t.Fatal(err)
			}
			if strings.Contains(wire.sent.String(), message) {
				t.Error("the request is readable")
			}
			if got, want := strings.Contains(wire.received.String(), message), client && server && !rpc; got != want {
				t.Errorf("response readable = %v, want %v", got, want)
			}

			restarted := startEchoPort(t, testSecurity(t, 'a', server))
			c, err := dialLoopback(t.Context(), restarted.addr)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			_, _ = c.Write(wire.sent.Bytes())
			_, _ = io.Copy(io.Discard, c)
			if restarted.admitted.Load() != 0 {
				t.Error("a replayed connection was admitted")
			}
		})
	}
}

func TestPortRejectsUntrustedClients(t *testing.T) {
	e := startEchoPort(t, testSecurity(t, 'a', true))
	for _, message := range []string{"GET / HTTP/1.1\r\n\r\n", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"} {
		if e.echo(t.Context(), dialLoopback, message) == nil {
			t.Errorf("%q succeeded without TLS", message)
		}
	}
	err := e.echo(t.Context(), testSecurity(t, 'b', true).dialBlocks(dialLoopback), "hello")
	if !errors.Is(err, ErrUnauthorized) || e.admitted.Load() != 0 {
		t.Errorf("error = %v, admitted = %d; want ErrUnauthorized, 0", err, e.admitted.Load())
	}
}

func TestClientDoesNotDowngrade(t *testing.T) {
	e := startEchoPort(t, Security{})
	if e.echo(t.Context(), testSecurity(t, 'a', true).dialBlocks(dialLoopback), "hello") == nil {
		t.Error("the client accepted a server without TLS")
	}
}

// Batched reads must never wait for more bytes than the message contains.
func TestTLSBatchBoundaries(t *testing.T) {
	s := testSecurity(t, 'a', false)
	e := startEchoPort(t, s)
	var text strings.Builder
	for i := 0; text.Len() <= 1<<20; i++ {
		fmt.Fprint(&text, i)
	}
	for _, size := range []int{2, 1 << 14, tlsbatch.MaxRecordBytes, 2 * tlsbatch.MaxRecordBytes, maxBatchBytes, maxBatchBytes + tlsbatch.MaxRecordBytes, 1 << 20} {
		for n := size - 1; n <= size+1; n++ {
			if err := e.echo(t.Context(), s.dialBlocks(dialLoopback), text.String()[:n]); err != nil {
				t.Errorf("%d bytes: %v", n, err)
			}
		}
	}
}

func TestOldConnectionsMustReauthenticate(t *testing.T) {
	for age, want := range map[time.Duration]string{0: "", maxConnectionAge + time.Second: "close"} {
		ctx := connContext(t.Context(), &serverConn{accepted: time.Now().Add(-age)})
		w := httptest.NewRecorder()
		prepareResponse(w, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
		if got := w.Header().Get("Connection"); got != want {
			t.Errorf("age %v: Connection = %q, want %q", age, got, want)
		}
	}
}

func FuzzProtocolDetectionWithoutTLS(f *testing.F) {
	f.Add("PRI * HTTP/2.0")
	f.Add("GET / HTTP/1.1")
	f.Add("PR")
	f.Fuzz(func(t *testing.T, input string) {
		pipe, _ := net.Pipe()
		socket := &duplexConn{Conn: pipe, r: iotest.OneByteReader(strings.NewReader(input))}
		pending, _ := connlimit.NewGate(1).Add(t.Context(), socket)
		c, protocol, err := new(Port).handshake(pending)
		if (err != nil) != (len(input) < 4) || (protocol == protoRPC) != strings.HasPrefix(input, "PRI ") {
			t.Fatalf("handshake(%q) = %q, %v", input, protocol, err)
		}
		if err != nil {
			return
		}
		if got, _ := io.ReadAll(c); string(got) != input {
			t.Errorf("server read %q, want %q", got, input)
		}
	})
}

func TestIdleConnectionsDoNotBlockPort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, l := testSecurity(t, 'a', false), newSubListener(nil)
		p := NewPort(l, s, nil)
		go p.Run(t.Context())
		dial := func(ctx context.Context, _ string) (net.Conn, error) {
			client, server := net.Pipe()
			l.deliver(ctx, server)
			return client, nil
		}
		start := time.Now()
		const idle = 5000
		for range idle {
			_, _ = dial(t.Context(), "")
		}
		if _, err := s.dialBlocks(dial)(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		if _, err := p.HTTP1().Accept(); err != nil || time.Since(start) > time.Second {
			t.Errorf("Accept = %v after %v of simulated time", err, time.Since(start))
		}
		synctest.Wait()
		if open := idle - p.stats.ConnectionsRejected.Load(); open > maxHandshakes {
			t.Errorf("%d unauthenticated connections are open, want at most %d", open, maxHandshakes)
		}
		<-time.After(2 * PeerTimeout)
		if open := idle - p.stats.ConnectionsRejected.Load(); open != 0 {
			t.Errorf("%d unauthenticated connections outlived the timeout", open)
		}
	})
}
