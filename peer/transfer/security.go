package transfer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"

	"github.com/shardwell/shardwell/base/tlsbatch"
	"github.com/shardwell/shardwell/peer/mtls"
)

// ErrUnauthorized indicates that a peer's certificate is not trusted.
var ErrUnauthorized = errors.New("peer is not trusted: check that both nodes have the same secret or CA")

// Security selects how peer connections are protected. The zero value neither authenticates nor
// encrypts.
type Security struct {
	// TLS authenticates both ends of every connection.
	TLS *mtls.Credentials

	// PlaintextBlocks leaves block responses unprotected so that the server can use sendfile(2).
	// It applies only if both ends set it. The connection still starts with a mutual TLS handshake,
	// and requests, which can carry credentials, still use TLS. RPCs are unaffected.
	PlaintextBlocks bool
}

// ALPN protocols of the peer port.
const (
	protoRPC             = "h2"
	protoBlocks          = "http/1.1"
	protoPlaintextBlocks = "shardwell-plaintext-responses"
)

func (s Security) blockProtocols() []string {
	if s.PlaintextBlocks {
		return []string{protoPlaintextBlocks, protoBlocks}
	}
	return []string{protoBlocks}
}

// dialBlocks returns a DialFunc that opens connections for block requests.
func (s Security) dialBlocks(dial DialFunc) DialFunc {
	return s.dialer(dialBatched(dial), s.blockProtocols()...)
}

// dialer adds the client handshake to dial.
func (s Security) dialer(dial DialFunc, protocols ...string) DialFunc {
	if s.TLS == nil {
		return dial
	}
	return func(ctx context.Context, addr string) (net.Conn, error) {
		socket, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		records := tlsbatch.Wrap(socket)
		session, err := s.TLS.Connect(ctx, records, protocols...)
		if err != nil {
			socket.Close()
			if errors.As(err, new(*tls.CertificateVerificationError)) {
				err = fmt.Errorf("%w: %w", ErrUnauthorized, err)
			}
			return nil, fmt.Errorf("TLS handshake with %s: %w", addr, err)
		}
		stream := tlsbatch.NewStream(session, records)
		c := &duplexConn{Conn: socket, r: stream, w: stream}
		if session.ConnectionState().NegotiatedProtocol == protoPlaintextBlocks {
			c.r = socket
		}
		return c, nil
	}
}
