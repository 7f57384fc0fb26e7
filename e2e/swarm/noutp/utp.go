// Package utp replaces the µTP dependency of anacrolix/torrent, which is not available from every
// module proxy. The benchmarks use only TCP, so its constructors return an error.
package utp

import (
	"context"
	"errors"
	"log/slog"
	"net"
)

// Default names the implementation.
const Default = "none"

// ErrNone is returned by all constructors.
var ErrNone = errors.New("this program was built without µTP")

// A FirewallCallback decides whether to drop a connection.
type FirewallCallback func(net.Addr) bool

// An Option configures a Socket.
type Option struct{}

// A Socket is a µTP socket.
type Socket interface {
	net.PacketConn
	Accept() (net.Conn, error)
	Addr() net.Addr
	DialContext(ctx context.Context, network, addr string) (net.Conn, error)
	SetFirewallCallback(FirewallCallback)
}

// WithLogger returns an Option that has no effect.
func WithLogger(*slog.Logger) Option { return Option{} }

// NewSocket returns [ErrNone].
func NewSocket(network, addr string, opts ...Option) (Socket, error) { return nil, ErrNone }

// NewSocketFromPacketConn returns [ErrNone].
func NewSocketFromPacketConn(pc net.PacketConn, opts ...Option) (Socket, error) { return nil, ErrNone }
