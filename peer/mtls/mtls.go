// Package mtls provides mutual TLS 1.3 with certificates that can be replaced at run time.
//
// A [Bundle] holds a certificate and the authorities to trust. It is derived from the cluster
// secret ([Derive]) or parsed from PEM ([Parse]). [Credentials] applies the current Bundle to each
// new connection.
//
// Certificates identify a service, not a host: both ends must present a certificate for the same DNS name, such as
// [PeerName]. The name is never resolved. Checking it rejects certificates that the same authority issued for other
// purposes.
package mtls

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
)

// PeerName is the DNS name in the certificates of cluster members.
const PeerName = "peer.shardwell.internal"

// maxHandshakeBytes bounds the input that a server buffers for an unauthenticated client. A
// handshake with a chain of four RSA-4096 certificates needs about 9 KiB. crypto/tls alone accepts
// over 300 KiB.
const maxHandshakeBytes = 16 << 10

// Credentials authenticates connections with a replaceable Bundle. It is safe for concurrent use.
type Credentials struct {
	bundle atomic.Pointer[Bundle]
}

// New returns Credentials that use b.
func New(b *Bundle) *Credentials {
	c := new(Credentials)
	c.Update(b)
	return c
}

// Update makes later handshakes use b. Established connections are unaffected, so a server should
// limit their age.
func (c *Credentials) Update(b *Bundle) { c.bundle.Store(b) }

// ServerConfig returns a server configuration that offers the given ALPN protocols in order of preference. Each
// handshake uses the current Bundle, so later calls to Update take effect.
func (c *Credentials) ServerConfig(protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			return c.bundle.Load().config(protocols), nil
		},
	}
}

// Accept performs the server handshake on conn. If the handshake fails, the caller must close conn.
func (c *Credentials) Accept(ctx context.Context, conn net.Conn, protocols ...string) (*tls.Conn, error) {
	limited := &handshakeConn{Conn: conn, remaining: maxHandshakeBytes}
	server := tls.Server(limited, c.ServerConfig(protocols...))
	if err := server.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	limited.done = true
	return server, nil
}

// Connect performs the client handshake on conn. If the handshake fails, the caller must close conn. In TLS 1.3 the
// client finishes first, so a rejected client certificate appears as an error from the first Read.
func (c *Credentials) Connect(ctx context.Context, conn net.Conn, protocols ...string) (*tls.Conn, error) {
	client := tls.Client(conn, c.bundle.Load().config(protocols))
	if err := client.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return client, nil
}

// config returns the configuration for one handshake in either role.
func (b *Bundle) config(protocols []string) *tls.Config {
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		NextProtos:   protocols,
		Certificates: []tls.Certificate{b.cert},
		ServerName:   b.name,
		RootCAs:      b.roots,
		ClientCAs:    b.roots,
		ClientAuth:   tls.RequireAndVerifyClientCert,
		// crypto/tls verifies the client's chain but not its name.
		VerifyConnection: func(s tls.ConnectionState) error {
			return s.PeerCertificates[0].VerifyHostname(b.name)
		},
		// Every connection proves a current certificate, and the server sends no further TLS
		// records on its own after the handshake.
		SessionTicketsDisabled:      true,
		DynamicRecordSizingDisabled: true,
	}
}

var errHandshakeTooLarge = errors.New("TLS handshake exceeds 16 KiB")

// A handshakeConn limits the bytes read until done is set.
type handshakeConn struct {
	net.Conn
	remaining int
	done      bool
}

func (c *handshakeConn) Read(p []byte) (int, error) {
	if c.done {
		return c.Conn.Read(p)
	}
	if c.remaining == 0 {
		return 0, errHandshakeTooLarge
	}
	n, err := c.Conn.Read(p[:min(len(p), c.remaining)])
	c.remaining -= n
	return n, err
}
