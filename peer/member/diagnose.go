package member

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// RespondsOverUDP reports whether the member with the given ID answers a UDP ping before ctx is done. It reveals
// blocked UDP traffic, which failure detection hides by falling back to TCP.
func (g *Group) RespondsOverUDP(ctx context.Context, id string) bool {
	g.view.mu.Lock()
	var p process
	if e := g.view.entries[id]; e != nil {
		p = e.holder
	}
	g.view.mu.Unlock()
	for p.name != "" && ctx.Err() == nil {
		_, err := g.list.Ping(p.name, net.UDPAddrFromAddrPort(p.addr))
		if _, timedOut := errors.AsType[memberlist.NoPingResponseError](err); !timedOut {
			return err == nil
		}
	}
	return false
}

// A Stranger is a host that speaks the gossip protocol, but has another secret or CA.
type Stranger struct {
	Addr netip.Addr
	Last time.Time
}

// LastStranger returns the most recent [Stranger], or false if none has connected within the last ten minutes. Any host
// can pose as a stranger, so use the result only for diagnosis.
func (g *Group) LastStranger() (Stranger, bool) {
	s := g.transport.stranger.Load()
	if s == nil || time.Since(s.Last) > rejectionTTL {
		return Stranger{}, false
	}
	return *s, true
}

// noteStranger records the sender of a handshake that failed with err, if either side refused the other's
// certificate. Port scans and health checks do not get that far.
func (t *transport) noteStranger(from net.Addr, err error) {
	op, _ := errors.AsType[*net.OpError](err)
	_, refusedHere := errors.AsType[*tls.CertificateVerificationError](err)
	refusedThere := op != nil && op.Op == "remote error" // a TLS alert
	addr, parseErr := netip.ParseAddrPort(from.String())
	if parseErr == nil && (refusedHere || refusedThere) {
		t.stranger.Store(&Stranger{Addr: addr.Addr().Unmap(), Last: time.Now()})
	}
}
