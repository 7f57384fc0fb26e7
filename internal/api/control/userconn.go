package control

import (
	"net"
	"os"
	"sync"

	"google.golang.org/grpc"

	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/objstore/budget"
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

// serveUsers starts the gRPC server for users, which shares nothing but l with that of the administrator.
// It returns a listener that yields the administrator's connections and passes on the others. stop ends
// the users' calls and waits for them.
func (s *Server) serveUsers(l net.Listener) (admin net.Listener, stop func()) {
	h := &userHandlers{Users: s.Users, server: s}
	g := grpc.NewServer(
		grpc.Creds(peerCredentials{&s.open}),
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
	queue := &connQueue{addr: l.Addr(), conns: make(chan net.Conn), closed: make(chan struct{})}
	var serving sync.WaitGroup
	serving.Go(func() { _ = g.Serve(queue) }) // the queue fails only when it is closed
	stop = func() {
		queue.Close()
		g.Stop()
		serving.Wait()
	}
	return &adminListener{Listener: l, users: s.Users, queue: queue}, stop
}

// An adminListener accepts the connections of root and the node's user, and queues the others.
type adminListener struct {
	net.Listener
	users *Users
	queue *connQueue
}

func (l *adminListener) Accept() (net.Conn, error) {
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
		if Authorize(info.caller, uint32(os.Geteuid())) == nil {
			return conn, nil
		}
		charge, ok := l.users.charge(info.caller.UID)
		if !ok {
			_ = conn.Close()
			continue
		}
		l.queue.push(&userConn{Conn: conn, info: info, charge: charge})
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

// A connQueue is a listener for connections that another listener has accepted.
type connQueue struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (q *connQueue) push(conn net.Conn) {
	select {
	case q.conns <- conn:
	case <-q.closed:
		_ = conn.Close()
	}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}

func (q *connQueue) Addr() net.Addr { return q.addr }

func (q *connQueue) Close() error {
	q.once.Do(func() { close(q.closed) })
	return nil
}
