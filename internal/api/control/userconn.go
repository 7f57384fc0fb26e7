package control

import (
	"errors"
	"net"
	"sync"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
)

// Limits of a user's connection. A command makes one call at a time.
const (
	maxUserStreams      = 1
	maxUserRequestBytes = 64 << 10 // as for the attributes of a volume
	maxUserHeaderBytes  = 8 << 10
	userWindowBytes     = 64 << 10 // the least that gRPC allows; setting it keeps the window from growing
	// userChargeBytes covers the buffers and goroutines of a connection, or a decoded request and its reply.
	userChargeBytes = 256 << 10
)

// charge charges one connection or call to a user. If it succeeds, the caller must close the group.
func (u *Users) charge(uid uint32) (*budget.Group, bool) {
	tenant := auth.UserName(uid)
	if !u.Allows(uid) {
		tenant = "refused users" // together they can take only one share
	}
	group := u.Budget.Open(tenant)
	if !group.Account(budget.Memory).Charge(userChargeBytes) || !group.Account(budget.Descriptors).Charge(1) {
		group.Close()
		return nil, false
	}
	return group, true
}

// serveUsers starts the gRPC server for users, which shares nothing with that of the administrator.
// stop ends the users' calls and waits for them.
func (s *Server) serveUsers() (stop func()) {
	h := &userHandlers{Users: s.Users, server: s}
	g := grpc.NewServer(
		grpc.Creds(peerCredentials{&s.open}),
		allowPings,
		grpc.UnaryInterceptor(h.interceptUnary),
		grpc.StreamInterceptor(h.interceptStream),
		grpc.MaxConcurrentStreams(maxUserStreams),
		grpc.MaxRecvMsgSize(maxUserRequestBytes),
		grpc.MaxHeaderListSize(maxUserHeaderBytes),
		grpc.InitialWindowSize(userWindowBytes),
		grpc.InitialConnWindowSize(userWindowBytes),
		grpc.ConnectionTimeout(dialTimeout), // Stop waits for connections that send nothing
		grpc.WaitForHandlers(true),
	)
	controlpb.RegisterControlServer(g, h)
	controlpb.RegisterWarmServer(g, h)
	var serving sync.WaitGroup
	serving.Go(func() {
		err := g.Serve(userListener{s.Users.Listener, s.Users})
		if err != nil && !errors.Is(err, net.ErrClosed) && !errors.Is(err, grpc.ErrServerStopped) {
			s.log.Error("the socket for users has failed", "error", err)
		}
	})
	return func() {
		g.Stop()
		serving.Wait()
	}
}

// A userListener charges each connection to its user, and drops those that do not fit the user's share.
type userListener struct {
	net.Listener
	users *Users
}

func (l userListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		info, err := identify(conn)
		if err != nil {
			_ = conn.Close()
			continue
		}
		charge, ok := l.users.charge(info.caller.UID)
		if !ok {
			_ = conn.Close()
			continue
		}
		return &userConn{Conn: conn, info: info, charge: charge}, nil
	}
}

// A userConn is a connection that is charged to its user until Close.
type userConn struct {
	net.Conn
	info   callerInfo
	charge *budget.Group
}

func (c *userConn) Close() error {
	c.charge.Close()
	return c.Conn.Close()
}
