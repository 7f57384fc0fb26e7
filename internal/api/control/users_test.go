package control

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/mount"
)

const (
	admittedUID = 60001
	refusedUID  = 60002
)

var userGroups = []int{7, 8, 9}

// A mountRecorder is a UserNode that supports only Mount.
type mountRecorder struct {
	UserNode
	requests chan mount.Request
}

func (r mountRecorder) Mount(_ context.Context, req mount.Request) (mount.Reply, error) {
	r.requests <- req
	return mount.Reply{}, nil
}

// serveForUsers starts a server that admits admittedUID, and returns its socket for users.
func (mountRecorder) TeamsOf(*fuse.User) []string { return nil }

func serveForUsers(t *testing.T, node UserNode, limits *budget.Budget) string {
	t.Helper()
	socket := reachableSocket(t)
	l, users, err := ListenShared(socket)
	if err != nil {
		t.Fatal(err)
	}
	server := NewServer(&fakeNode{}, "test", nil)
	server.Settings = func() auth.Settings {
		return auth.Settings{HubToken: "digest", Options: map[string]string{"endpoint": "e", "proxy": "password"}}
	}
	server.Users = &Users{
		Node: node, Listener: users, Budget: limits,
		Allows: func(uid uint32) bool { return uid == admittedUID },
		Admit:  func(req mount.Request) (mount.Request, error) { return req, nil },
	}
	done := make(chan error)
	go func() { done <- server.Run(t.Context(), l) }()
	t.Cleanup(func() { <-done })
	return socket + usersSuffix
}

// reachableSocket returns a path in a directory that every user can search.
func reachableSocket(t *testing.T) string {
	t.Helper()
	machinetest.Need(t, machinetest.OtherUsers)
	dir, err := os.MkdirTemp("/tmp", "shardwell-users")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	return dir + "/control.sock"
}

// dialAs connects from a thread that has the given effective user ID.
func dialAs(uid int, socket string) (conn net.Conn, err error) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread ends with the goroutine
		err = unix.Setgroups(userGroups)
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, ^uintptr(0), uintptr(uid), ^uintptr(0)); errno != 0 {
			err = errno
		}
		if err == nil {
			conn, err = net.Dial("unix", socket)
		}
	}()
	<-done
	return conn, err
}

func clientAs(t *testing.T, uid int, socket string) *Client {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///control", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return dialAs(uid, socket) }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return &Client{conn: conn, rpc: controlpb.NewControlClient(conn), warm: controlpb.NewWarmClient(conn)}
}

// callEmpty calls a method of any kind with an empty message.
func callEmpty(ctx context.Context, c *Client, method string) error {
	stream, err := c.conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
	if err != nil {
		return err
	}
	_ = stream.SendMsg(&emptypb.Empty{}) // RecvMsg reports the failure
	return fromWire(stream.RecvMsg(&emptypb.Empty{}))
}

func TestUsersAreDeniedByDefault(t *testing.T) {
	socket := serveForUsers(t, nil, nil)
	admitted, refused := clientAs(t, admittedUID, socket), clientAs(t, refusedUID, socket)
	open := []string{"Mount", "Umount", "Renew", "Status", "Settings", "Dir", "ApplyToDir", "ReleasePins", "Contents", "Refresh", "Doctor"}
	for _, service := range []grpc.ServiceDesc{controlpb.Control_ServiceDesc, controlpb.Warm_ServiceDesc} {
		var names []string
		for _, m := range service.Methods {
			names = append(names, m.MethodName)
		}
		for _, s := range service.Streams {
			names = append(names, s.StreamName)
		}
		for _, name := range names {
			method := "/" + service.ServiceName + "/" + name
			err := callEmpty(t.Context(), refused, method)
			if !errors.Is(err, auth.ErrRefused) || !strings.Contains(err.Error(), "--allow-users") {
				t.Errorf("%s by a user who is not admitted: got %v", name, err)
			}
			if slices.Contains(open, name) {
				continue
			}
			if err := callEmpty(t.Context(), admitted, method); !errors.Is(err, auth.ErrRefused) {
				t.Errorf("%s by an admitted user: got %v", name, err)
			}
		}
	}
}

func TestUserRequests(t *testing.T) {
	node := mountRecorder{requests: make(chan mount.Request, 1)}
	c := clientAs(t, admittedUID, serveForUsers(t, node, nil))
	token := auth.Credentials{WebIdentityToken: "t", STSEndpoint: "http://169.254.169.254"}
	for _, req := range []mount.Request{
		{Dir: "/d", Tenant: auth.Tenant{Name: "user/0"}},
		{Dir: "/d", Tenant: auth.Tenant{Volume: "other"}},
		{Dir: "/d", Credentials: token},
	} {
		if _, err := c.Mount(t.Context(), req); !errors.Is(err, auth.ErrRefused) {
			t.Fatalf("%+v: got %v", req, err)
		}
	}
	if err := c.Renew(t.Context(), "/d", auth.Credentials{AccessKey: "k"}, token); !errors.Is(err, auth.ErrRefused) {
		t.Errorf("renewal with a token: got %v", err)
	}
	if _, err := c.ReleasePins(t.Context(), "user/0", []string{"s3://b/"}); !errors.Is(err, auth.ErrRefused) {
		t.Errorf("release of another's pins: got %v", err)
	}
	if _, err := c.Mount(t.Context(), mount.Request{Dir: "/d"}); err != nil {
		t.Fatal(err)
	}
	if got := <-node.requests; got.Caller.UID != admittedUID || !slices.Equal(got.Groups, userGroups) {
		t.Errorf("the node saw %+v", got)
	}
	s, err := c.Settings(t.Context())
	if err != nil || s.Options["endpoint"] != "e" || s.Options["proxy"] != "" || s.HubToken != "" || s.SameUser {
		t.Errorf("settings: got %+v, %v", s, err)
	}
}

func TestIdleConnectionsOfAUserAreLimited(t *testing.T) {
	const limit = 100
	limits := budget.New()
	limits.SetLimit(budget.Descriptors, limit)
	socket := serveForUsers(t, nil, limits)
	served := 0
	for range 2 * limit {
		conn, err := dialAs(refusedUID, socket)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		if _, err := conn.Read(make([]byte, 1)); err == nil { // the server's first frame
			served++
		}
	}
	if served == 0 || served >= limit {
		t.Errorf("%d connections were served with %d descriptors", served, limit)
	}
	for uid, socket := range map[int]string{0: strings.TrimSuffix(socket, usersSuffix), admittedUID: socket} {
		if _, err := clientAs(t, uid, socket).Settings(t.Context()); err != nil {
			t.Errorf("user %d: %v", uid, err)
		}
	}
}

func TestUsersCannotFillTheBacklogOfRoot(t *testing.T) {
	socket := reachableSocket(t)
	l, _, err := ListenShared(socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if _, err := dialAs(admittedUID, socket); !errors.Is(err, os.ErrPermission) {
		t.Errorf("a user connects to the control socket: got %v", err)
	}
	_ = l.Close()
	if left, _ := filepath.Glob(socket + "*"); len(left) > 0 {
		t.Errorf("Close left %v", left)
	}
}

// Otherwise users would be told that no node is running.
func TestListenRemovesStaleSocketForUsers(t *testing.T) {
	socket := reachableSocket(t)
	if err := os.WriteFile(socket+usersSuffix, nil, 0o666); err != nil {
		t.Fatal(err)
	}
	l, err := Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if hasUsersSocket(socket) {
		t.Error("the socket for users remains")
	}
}
