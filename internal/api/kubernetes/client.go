package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
	"github.com/shardwell/shardwell/peer/mtls"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/rpcerr"
	"github.com/shardwell/shardwell/peer/transfer"
)

const (
	clientID = "controller"

	dialTimeout      = 2 * time.Second  // per address; covers one retransmitted SYN
	connectTimeout   = 20 * time.Second // for DNS, several addresses and the handshake
	pingInterval     = 10 * time.Second // detects a frozen node; the minimum that gRPC allows
	maxResponseBytes = 16 << 20         // the peer port's message limit
)

// A Client calls the nodes on behalf of a controller. It stays connected to one node and switches to another if the
// connection fails. It is safe for concurrent use.
//
// An error from a node keeps its message and still matches its sentinel errors. An option that nodes do not accept over
// the network yields a [config.Error]. Any other failure matches [control.ErrNoNode], in which case the node may or may
// not have performed the call.
type Client struct {
	conn     *grpc.ClientConn
	datasets kubernetespb.DatasetsClient
	volumes  kubernetespb.VolumesClient
}

// NewClient returns a client for the nodes at address, or an error if address is not HOST:PORT. PORT is the peer port,
// and HOST may resolve to many nodes. The client connects on first use and must be closed.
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
	node := rpc.NewEndpoint(clientID, connect).Conn(transfer.AnyMember)
	return &Client{
		conn:     conn,
		datasets: kubernetespb.NewDatasetsClient(node),
		volumes:  kubernetespb.NewVolumesClient(node),
	}, nil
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
		conn, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(ips[i], port))
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	return conn, err
}

// callError makes a failure to reach a node match [control.ErrNoNode].
func callError(err error) error {
	if err == nil {
		return nil
	}
	if rpcerr.FromHandler(err) {
		return errors.Unwrap(err) // the rest names the member, which the client does not know
	}
	return fmt.Errorf("%w: %w", control.ErrNoNode, err)
}
