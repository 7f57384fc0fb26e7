// Package remote implements the network API between the Kubernetes controller and the nodes.
//
// Calls use package rpc on the peer port. A client authenticates with the cluster's keys and is
// trusted like a member, but it does not join the cluster. Any node accepts any call and forwards
// it if another member is responsible.
package remote

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/peer/mtls"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	clientID = "controller"

	dialTimeout      = 2 * time.Second  // per address; covers one retransmitted SYN
	connectTimeout   = 20 * time.Second // for DNS, several addresses and the handshake
	pingInterval     = 10 * time.Second // detects a frozen node; the minimum that gRPC allows
	maxResponseBytes = 16 << 20         // the peer port's message limit
)

// A Client keeps a connection to one node and switches to another if it fails. It is safe for
// concurrent use.
type Client struct {
	conn     *grpc.ClientConn
	endpoint *rpc.Endpoint
}

// NewClient returns a client for the peer ports at address, a HOST:PORT whose host may resolve to
// many nodes. It connects on first use. The caller must close it.
func NewClient(address string, credentials *mtls.Credentials) (*Client, error) {
	if _, _, err := net.SplitHostPort(address); err != nil {
		return nil, err
	}
	retry := backoff.DefaultConfig
	retry.MaxDelay = retry.BaseDelay // each attempt goes to another node
	conn, err := grpc.NewClient("passthrough:///"+address, append(
		transfer.RPCDialOptions(transfer.Security{TLS: credentials}, dialAny, clientID, transfer.AnyMember),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: retry, MinConnectTimeout: connectTimeout}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: pingInterval, Timeout: pingInterval}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxResponseBytes)))...)
	if err != nil {
		return nil, err
	}
	connect := func(string) (grpc.ClientConnInterface, error) { return conn, nil }
	return &Client{conn: conn, endpoint: rpc.NewEndpoint(clientID, connect)}, nil
}

// Close closes the connection, which fails the calls in progress.
func (c *Client) Close() error { return c.conn.Close() }

// dialAny tries the addresses of a host in random order, so that a faulty node cannot attract
// every connection attempt.
func dialAny(ctx context.Context, address string) (conn net.Conn, err error) {
	host, port, _ := net.SplitHostPort(address) // NewClient validated it
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	dialer := net.Dialer{Timeout: dialTimeout}
	for _, i := range rand.Perm(len(ips)) {
		if conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(ips[i], port)); err == nil || ctx.Err() != nil {
			break
		}
	}
	return conn, err
}

// A Method is a procedure of the API. Req and Resp must be encodable with encoding/gob.
type Method[Req, Resp any] struct {
	Name    string        // unique among all methods of package rpc
	Timeout time.Duration // of one call; must be positive
}

type result[Resp any] struct {
	Response Resp
	Error    []byte // see control.MarshalError
}

func (m Method[Req, Resp]) wire() rpc.Method[Req, result[Resp]] {
	return rpc.Method[Req, result[Resp]]{Name: m.Name, Timeout: m.Timeout}
}

// Handle registers the method's handler on a node.
func (m Method[Req, Resp]) Handle(e *rpc.Endpoint, handle func(context.Context, Req) (Resp, error)) {
	m.wire().Handle(e, func(ctx context.Context, req Req) (result[Resp], error) {
		resp, err := handle(ctx, req)
		return result[Resp]{resp, control.MarshalError(err)}, nil
	})
}

// Call invokes the method on some node. A handler's error keeps its message and sentinel, as on the
// control socket. Any other failure matches [control.ErrNoNode], and the handler may have run.
func (m Method[Req, Resp]) Call(ctx context.Context, c *Client, req Req) (Resp, error) {
	r, err := m.wire().Call(ctx, c.endpoint, transfer.AnyMember, req)
	if err != nil {
		return r.Response, fmt.Errorf("%w: %w", control.ErrNoNode, err)
	}
	return r.Response, control.UnmarshalError(r.Error)
}
