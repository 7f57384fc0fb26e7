package peer

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/connectivity"
)

// noMembers is a membership that everyone has left.
type noMembers struct{ Members }

func (noMembers) Lookup(string) (Member, bool) { return Member{}, false }

// connectAndFreeze connects pool to a member that completes the HTTP/2 handshake and then stops reading.
// It returns the member's end of the connection.
func connectAndFreeze(t *testing.T, pool *connPool, m Member) net.Conn {
	t.Helper()
	client, server := net.Pipe()
	pool.cfg.Dial = func(context.Context, string) (net.Conn, error) { return client, nil }
	pooled, err := pool.to(m)
	if err != nil {
		t.Fatal(err)
	}
	pooled.conn.Connect()
	go func() { _, _ = io.Copy(io.Discard, server) }()
	emptySettings := []byte{0, 0, 0, 4, 0, 0, 0, 0, 0}
	if _, err := server.Write(emptySettings); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	if state := pooled.conn.GetState(); state != connectivity.Ready {
		t.Fatalf("the connection is %v", state)
	}
	if err := server.SetReadDeadline(time.Now()); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return server
}

// No call waits for the pool to close the connection to a frozen member, but closing the pool does.
func TestFrozenMemberDelaysNoCall(t *testing.T) {
	for name, next := range map[string]Member{
		"it has left":  {ID: "other", Addr: "other:1"},
		"it has moved": {ID: "frozen", Addr: "frozen:2"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool := newConnPool(Config{Self: "self", Members: noMembers{}})
				frozen := connectAndFreeze(t, pool, Member{ID: "frozen", Addr: "frozen:1"})
				start := time.Now()
				_, err := pool.to(next)
				if waited := time.Since(start); err != nil || waited > 0 {
					t.Errorf("got %v after %v, want a connection at once", err, waited)
				}
				if err := pool.close(); err != nil {
					t.Error(err)
				}
				if _, err := frozen.Write([]byte{0}); err == nil {
					t.Error("the connection to the frozen member is still open")
				}
			})
		})
	}
}
