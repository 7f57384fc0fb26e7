package httpio

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A farm is a Dialer for servers at 10.0.0.0 and the following addresses.
type farm struct {
	served  [4]atomic.Int64
	dead    [4]atomic.Bool
	accepts bool // a dead server still completes connections
}

type farmConn struct {
	net.Conn
	remote netip.AddrPort
}

func (c farmConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (f *farm) lookup(context.Context, string, string) (ips []netip.Addr, _ error) {
	for i := range f.dead {
		ips = append(ips, netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}))
	}
	return ips, nil
}

func (f *farm) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	remote := netip.MustParseAddrPort(address)
	i := remote.Addr().As4()[3]
	if f.dead[i].Load() && !f.accepts {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	client, server := net.Pipe()
	go func() {
		for requests := bufio.NewReader(server); ; {
			if _, err := http.ReadRequest(requests); err != nil {
				return
			}
			if !f.dead[i].Load() {
				time.Sleep(30 * time.Millisecond)
				f.served[i].Add(1)
				_, _ = io.WriteString(server, "HTTP/1.1 204 No Content\r\n\r\n")
			}
		}
	}()
	return farmConn{client, remote}, nil
}

// Requests reach all servers behind a name, and each server that dies fails at most one of a series.
func TestDeadServersCostOneRequestEach(t *testing.T) {
	for scenario := range 6 {
		synctest.Test(t, func(t *testing.T) {
			deaths := 1 + scenario/2
			f := &farm{accepts: scenario%2 == 0}
			transport, err := NewTransport(Config{Proxy: "none", StallTimeout: time.Second})
			if err != nil {
				t.Fatal(err)
			}
			defer transport.CloseIdleConnections()
			transport.servers.dialer = f
			transport.servers.lookup = f.lookup
			var failures atomic.Int64
			get := func() {
				req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://store/", nil)
				res, err := RoundTrip(transport, req)
				if err != nil {
					failures.Add(1)
					return
				}
				res.Body.Close()
			}
			burst := func() {
				var wg sync.WaitGroup
				for range 100 {
					wg.Go(get)
				}
				wg.Wait()
			}
			burst()
			for i := range f.dead {
				if f.served[i].Load() == 0 {
					t.Errorf("server %d got no request", i)
				}
				f.dead[i].Store(i < deaths)
			}
			for range 20 {
				get()
			}
			if got := failures.Load(); got > int64(deaths) {
				t.Errorf("%d requests failed after %d deaths", got, deaths)
			}
			burst() // finds the remaining dead servers
			failures.Store(0)
			burst()
			if got := failures.Load(); got > 0 {
				t.Errorf("%d requests went to servers that are known to be dead", got)
			}
			time.Sleep(dialTimeout)
		})
	}
}
