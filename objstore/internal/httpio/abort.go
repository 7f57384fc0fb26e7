package httpio

import (
	"context"
	"crypto/tls"
	"net"
	"net/http/httptrace"
)

// WithAbortiveClose returns a context for requests that must not arrive after their sender has given up or died. The
// kernel normally retransmits the data of a closed socket for minutes, and so delivers it when a network partition
// heals. With this context, closing the connection discards unsent data instead; see SO_LINGER in socket(7).
func WithAbortiveClose(ctx context.Context) context.Context {
	gotConn := func(info httptrace.GotConnInfo) {
		if socket, ok := socketOf(info.Conn).(*net.TCPConn); ok {
			_ = socket.SetLinger(0) // fails only if the socket is closed
		}
	}
	return httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: gotConn})
}

// socketOf returns the connection below all layers of TLS.
func socketOf(conn net.Conn) net.Conn {
	switch conn := conn.(type) {
	case tlsConn:
		return conn.Conn
	case *tls.Conn: // a tunnel through a proxy
		return socketOf(conn.NetConn())
	}
	return conn
}
