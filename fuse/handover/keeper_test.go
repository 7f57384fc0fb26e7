package handover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// run runs a keeper until the test ends or stop is called.
func run(t *testing.T, socket string) (stop func()) {
	t.Helper()
	l, err := Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	k := &Keeper{ReconnectTimeout: time.Minute, ServeTimeout: time.Minute, Logf: func(format string, args ...any) { t.Logf("keeper: "+format, args...) }}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- k.Run(ctx, l) }()
	ended := false
	stop = func() {
		if ended {
			return
		}
		ended = true
		cancel()
		if err := <-done; err != nil {
			t.Errorf("keeper: %v", err)
		}
		if len(k.sessions)+len(k.conns) > 0 {
			t.Errorf("left: %v, %v", k.sessions, k.conns)
		}
	}
	t.Cleanup(stop)
	return stop
}

func dial(t *testing.T, socket, name string) *Client {
	t.Helper()
	c, err := Dial(socket, name)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

func acquire(t *testing.T, c *Client) []Session {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	all, err := c.Acquire(ctx, false)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, s := range all {
			_ = s.Close()
		}
	})
	return all
}

// session returns a Session with a pipe in place of /dev/fuse.
func session(t *testing.T, name string, listings bool) Session {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.Close() })
	s := Session{Dir: "/data/" + name, Device: "0:1", Dev: r, Area: newArea(t, name).file}
	if listings {
		s.Listings, err = os.Create(filepath.Join(t.TempDir(), "names.log"))
		if err != nil {
			t.Fatal(err)
		}
		_, _ = s.Listings.WriteString("of " + name)
	}
	t.Cleanup(func() { _ = s.Dev.Close() })
	return s
}

func recordOf(t *testing.T, s Session) string {
	t.Helper()
	a, err := OpenArea(s.Area)
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	return string(a.Record())
}

func TestSessionHandover(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "dir", "keeper.sock")
	run(t, socket)
	first := dial(t, socket, "first")
	if got := acquire(t, first); len(got) != 0 {
		t.Errorf("a new keeper has %v", got)
	}
	var ids []uint64
	for i := range 40 { // more than the socket buffers
		id, err := first.Deposit(session(t, fmt.Sprint(i), i%2 == 0))
		if err != nil {
			t.Fatal(err)
		}
		ids = append(ids, id)
	}
	if err := errors.Join(first.Serving(ids[0]), first.Drop(ids[39]), first.Drop(77)); err != nil {
		t.Error(err)
	}
	next := dial(t, socket, "next")
	seen, err := next.List()
	if err != nil || len(seen) != 39 || seen[0].Dev != nil {
		t.Fatalf("List: %d, %v", len(seen), err)
	}
	for _, s := range seen {
		if "/data/"+recordOf(t, s) != s.Dir {
			t.Errorf("%s has the wrong area", s.Dir)
		}
		_ = s.Close()
	}
	if _, err := next.Deposit(session(t, "x", false)); err == nil || !strings.Contains(err.Error(), "another server") {
		t.Errorf("Deposit before Acquire: %v", err)
	}
	waiting := make(chan []Session, 1)
	go func() {
		all, err := next.Acquire(context.Background(), true)
		if err != nil {
			t.Error(err)
		}
		waiting <- all
	}()
	<-first.Yield()
	select {
	case <-waiting:
		t.Fatal("two servers are attached concurrently")
	default:
	}
	first.Close()
	got := <-waiting
	slices.SortFunc(got, func(a, b Session) int { return int(a.ID) - int(b.ID) })
	if len(got) != 39 || got[0].ID != ids[0] || got[0].Device != "0:1" || got[1].Listings != nil {
		t.Fatalf("%d sessions: %+v", len(got), got)
	}
	b := make([]byte, 20)
	if n, _ := got[0].Listings.ReadAt(b, 0); string(b[:n]) != "of 0" {
		t.Errorf("listings: %q", b[:n])
	}
	for i := range got {
		_ = got[i].Close()
	}
}

// A server survives its keeper and deposits its sessions with the next one.
func TestKeeperRestart(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "keeper.sock")
	stop := run(t, socket)
	server := dial(t, socket, "server")
	acquire(t, server)
	s := session(t, "a", true)
	if _, err := server.Deposit(s); err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(socket); err == nil || !strings.Contains(err.Error(), "another keeper") {
		t.Errorf("a second keeper: %v", err)
	}
	stop()
	<-server.Gone()
	if _, err := server.Deposit(s); err == nil {
		t.Error("Deposit succeeded without a keeper")
	}
	if _, err := Dial(socket, "server"); !errors.Is(err, ErrNoKeeper) {
		t.Errorf("no keeper: %v", err)
	}
	run(t, socket)
	server = dial(t, socket, "server")
	if got := acquire(t, server); len(got) != 0 {
		t.Errorf("the next keeper has %v", got)
	}
	if _, err := server.Deposit(s); err != nil {
		t.Fatal(err)
	}
	next := dial(t, socket, "next")
	server.Close()
	if got := acquire(t, next); len(got) != 1 || got[0].Dir != "/data/a" || recordOf(t, got[0]) != "a" {
		t.Errorf("got %v", got)
	}
}

// A malformed message closes only the sender's connection.
func TestKeeperRejectsMalformedMessages(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "keeper.sock")
	run(t, socket)
	for _, b := range [][]byte{{0}, make([]byte, headerBytes), append([]byte{wireVersion}, make([]byte, headerBytes)...)} {
		c := dial(t, socket, "malformed")
		raw, _ := c.f.SyscallConn()
		_ = raw.Control(func(fd uintptr) { _ = unix.Sendmsg(int(fd), b, unix.UnixRights(0, 1), nil, 0) })
		<-c.Gone()
	}
	c := dial(t, socket, "server")
	for _, m := range []message{{op: opDeposit, files: []int{0}}, {op: 99}, {op: opServing, id: 3}} {
		if _, err := c.call(m); err == nil {
			t.Errorf("%+v: no error", m)
		}
	}
	acquire(t, c)
	if _, _, err := c.Mount("/nowhere/at/all", "shardwell#x", "rootmode=40000,user_id=0,group_id=0", 0, newArea(t, "").file, nil); err == nil {
		t.Error("Mount succeeded on a missing directory")
	}
}
