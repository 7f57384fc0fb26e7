package transfer

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// Metadata keys for the node IDs of the intended server and the caller. They detect an address
// that another member has taken over. Authentication is the job of the connection.
const (
	metaTo   = "shardwell-to"
	metaFrom = "shardwell-from"
)

// AnyMember is a server ID that every member accepts. A client outside the cluster uses it because it does not know
// which member it will reach.
const AnyMember = "*"

// RPCDialOptions returns the gRPC options for connecting to another node's [Port]. self is the ID of the calling node,
// and to is the ID of the server.
func RPCDialOptions(security Security, dial DialFunc, self, to string) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithContextDialer(security.dialer(dial, protoRPC)),
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the dialer adds TLS
		grpc.WithPerRPCCredentials(rpcAddress{metaTo: to, metaFrom: self}),
	}
}

// rpcAddress adds fixed metadata to every call.
type rpcAddress map[string]string

func (a rpcAddress) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return a, nil
}

func (rpcAddress) RequireTransportSecurity() bool { return false }

// RPCServerOptions returns the gRPC options for the server on [Port.HTTP2] of node self. A call
// that is addressed to another node fails with codes.Unauthenticated before its body is read.
// Other calls proceed if admit, which must not block, returns nil.
func RPCServerOptions(self string, admit func(context.Context, metadata.MD) error) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.InTapHandle(func(ctx context.Context, info *tap.Info) (context.Context, error) {
			to := info.Header.Get(metaTo)
			from := info.Header.Get(metaFrom)
			if len(to) != 1 || (to[0] != self && to[0] != AnyMember) {
				return ctx, status.Errorf(codes.Unauthenticated, "%v: %s", ErrMisdirected, self)
			}
			if len(from) != 1 || !validMemberID(from[0]) {
				return ctx, status.Error(codes.InvalidArgument, "missing or invalid caller ID")
			}
			return ctx, admit(ctx, info.Header)
		}),
		grpc.MaxConcurrentStreams(256),
		grpc.MaxHeaderListSize(16 << 10),
		grpc.ReadBufferSize(4 << 10), // the default of 32 KiB would take 1 GiB at maxConnections
		grpc.ConnectionTimeout(PeerTimeout),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}),
		grpc.KeepaliveParams(keepalive.ServerParameters{
			MaxConnectionAge: maxConnectionAge, Time: 10 * time.Second, Timeout: PeerTimeout,
		}),
	}
}
