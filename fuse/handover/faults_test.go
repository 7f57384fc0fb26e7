package handover

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// startKeeper is like run but returns the Keeper.
func startKeeper(t *testing.T, socket string) *Keeper {
	t.Helper()
	l, err := Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	k := &Keeper{ReconnectTimeout: time.Minute, ServeTimeout: time.Minute, Logf: func(string, ...any) {}}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- k.Run(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("keeper: %v", err)
		}
	})
	return k
}

func (k *Keeper) count() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.sessions)
}

// A response to an abandoned request must not be matched to the next request or close the
// connection. Its effect is rolled back.
func TestAbandonedRequests(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "keeper.sock")
	k := startKeeper(t, socket)
	c := dial(t, socket, "server")
	acquire(t, c)
	s := session(t, "a", true)
	files, err := s.descriptors()
	if err != nil {
		t.Fatal(err)
	}
	k.mu.Lock() // delays the responses
	for _, m := range []message{{op: opDeposit, texts: []string{s.Dir, s.Device}, files: files}, {op: opList}} {
		q, err := c.start(m)
		if err != nil {
			t.Fatal(err)
		}
		close(q.quit)
	}
	k.mu.Unlock()
	id, err := c.Deposit(s)
	if err != nil || id != 2 {
		t.Errorf("the next deposit: %d, %v", id, err)
	}
	if err := c.Serving(id); err != nil {
		t.Error(err)
	}
	if seen, err := c.List(); err != nil || len(seen) != 1 || seen[0].ID != 2 {
		t.Errorf("kept: %v, %v", seen, err)
	} else {
		_ = seen[0].Close()
	}
	select {
	case <-c.Gone():
		t.Error("connection closed")
	default:
	}
}

func TestServerSurvivesProtocolErrors(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "keeper.sock")
	k := startKeeper(t, socket)
	c := dial(t, socket, "server")
	acquire(t, c)
	id, err := c.Deposit(session(t, "a", true))
	if err != nil {
		t.Fatal(err)
	}
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	many := make([]int, 8)
	for i := range many {
		many[i] = int(null.Fd())
	}
	for text, m := range map[string]message{
		"did not arrive":    {op: opDeposit, files: many},
		"acquired twice":    {op: opAcquire},
		"malformed message": {op: 99},
	} {
		if _, err := c.call(m); err == nil || !strings.Contains(err.Error(), text) {
			t.Errorf("%s: %v", text, err)
		}
	}
	next := dial(t, socket, "next")
	if _, err := next.start(message{op: opAcquire}); err != nil {
		t.Fatal(err)
	}
	if err := c.Serving(id); err != nil || k.count() != 1 {
		t.Errorf("server lost its sessions: %v", err)
	}
}

// The keeper aborts a mount when heartbeats stop, unless the server never sent any or the keeper
// itself was suspended.
func TestHeartbeatTimeout(t *testing.T) {
	const within = time.Minute
	for name, c := range map[string]struct {
		heartbeats int
		stopped    time.Duration // keeper suspension
		hangs      time.Duration // time without heartbeats
		kept       int
	}{
		"serves":                 {2, 0, within - time.Second, 1},
		"hangs":                  {2, 0, within + time.Second, 0},
		"no heartbeats":          {1, 0, time.Hour, 1},
		"the keeper was stopped": {2, time.Hour, within - time.Second, 1},
		"hangs after suspension": {2, time.Hour, within + time.Second, 0},
	} {
		k := &Keeper{ReconnectTimeout: within, ServeTimeout: within, Logf: t.Logf, sessions: map[uint64]*heldSession{}, conns: map[*conn]struct{}{}}
		server := &conn{name: "server"}
		k.server = server
		r, w, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		dev, err := unix.FcntlInt(r.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		if err == nil {
			err = k.add(server, &heldSession{device: "none", dev: dev})
		}
		if err != nil {
			t.Fatal(err)
		}
		for range c.heartbeats {
			if err := k.served(server, 1); err != nil {
				t.Fatal(err)
			}
		}
		now := time.Now().Add(c.stopped)
		k.lastCheck = now.Add(-c.stopped)
		for at := time.Duration(0); at <= c.hangs; at += checkInterval {
			k.check(now.Add(at))
		}
		if k.count() != c.kept {
			t.Errorf("%s: %d kept, want %d", name, k.count(), c.kept)
		}
		k.release()
		_, _ = r.Close(), w.Close()
	}
}

func TestDialWaitsForABusyKeeper(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "keeper.sock")
	l, err := Listen(socket)
	if err != nil {
		t.Fatal(err)
	}
	var waiting []int
	for { // fill the accept queue
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		if err != nil {
			t.Fatal(err)
		}
		waiting = append(waiting, fd)
		if err := unix.Connect(fd, &unix.SockaddrUnix{Name: socket}); err == unix.EAGAIN {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	dialled := make(chan error, 1)
	go func() {
		c, err := Dial(socket, "late")
		if err == nil {
			c.Close()
		}
		dialled <- err
	}()
	k := &Keeper{ReconnectTimeout: time.Minute, ServeTimeout: time.Minute, Logf: func(string, ...any) {}}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	for i, fd := range waiting {
		if i < len(waiting)-1 { // the last one was not queued
			if c, err := accept(l.f); err != nil || c.f.Close() != nil {
				t.Fatal(err)
			}
		}
		_ = unix.Close(fd)
	}
	go func() { done <- k.Run(ctx, l) }()
	if err := <-dialled; err != nil {
		t.Error(err)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
