package httpio

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"

	"github.com/shardwell/shardwell/base/tlsbatch"
)

// A tlsConn transfers bodies with one system call for eight TLS records, and reads an upload from its
// source in steps of the same size. It holds no batch buffer while it is idle.
type tlsConn struct {
	net.Conn // the socket; messages declare their lengths, so Close need not send an alert
	stream   *tlsbatch.Stream
}

func (c tlsConn) Read(p []byte) (int, error)            { return c.stream.Read(p) }
func (c tlsConn) Write(p []byte) (int, error)           { return c.stream.Write(p) }
func (c tlsConn) ReadFrom(src io.Reader) (int64, error) { return tlsbatch.Copy(c.stream, src) }

// dialTLS returns the function for the DialTLSContext of t. A tunnel through a proxy does not use it.
func dialTLS(t *http.Transport) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		host, _, err := net.SplitHostPort(address)
		if err != nil {
			return nil, err
		}
		socket, err := t.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		config := t.TLSClientConfig.Clone()
		config.ServerName = host
		records := tlsbatch.Wrap(socket)
		session := tls.Client(records, config)
		ctx, cancel := context.WithTimeout(ctx, t.TLSHandshakeTimeout)
		defer cancel()
		if err := session.HandshakeContext(ctx); err != nil {
			_ = socket.Close() // the handshake has the cause
			return nil, err
		}
		return tlsConn{socket, tlsbatch.NewStream(session, records)}, nil
	}
}
