package member

import (
	"errors"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
)

// delegate implements the memberlist callbacks. Most run under memberlist's lock and must not
// block.
type delegate struct{ group *Group }

var (
	_ memberlist.Delegate      = (*delegate)(nil)
	_ memberlist.EventDelegate = (*delegate)(nil)
	_ memberlist.AliveDelegate = (*delegate)(nil)
)

// addrOf returns the gossip address of n.
func addrOf(n *memberlist.Node) netip.AddrPort {
	ip, _ := netip.AddrFromSlice(n.Addr)
	return netip.AddrPortFrom(ip.Unmap(), n.Port)
}

// NotifyAlive rejects incompatible nodes. memberlist calls it for every alive message.
func (d *delegate) NotifyAlive(n *memberlist.Node) error {
	rec, err := ParseRecord(n.Meta)
	reason := ""
	switch addr := addrOf(n); {
	case err != nil:
		reason = err.Error()
	case len(n.Name) > nameMaxBytes:
		reason = "its name is too long"
	case !addr.IsValid() || addr.Addr().IsUnspecified() || addr.Port() == 0 || rec.PeerPort == 0:
		reason = "it has no address"
	default:
		reason = d.group.view.own.mismatch(rec)
	}
	if reason == "" {
		return nil
	}
	d.group.view.reject(n.Name, addrOf(n), reason, time.Now())
	return errors.New(reason)
}

func (d *delegate) NotifyJoin(n *memberlist.Node)   { d.up(n) }
func (d *delegate) NotifyUpdate(n *memberlist.Node) { d.up(n) }

func (d *delegate) up(n *memberlist.Node) {
	if rec, err := ParseRecord(n.Meta); err == nil { // validated by NotifyAlive
		d.group.view.up(process{name: n.Name, addr: addrOf(n), rec: rec, since: time.Now()})
	}
}

func (d *delegate) NotifyLeave(n *memberlist.Node) {
	if rec, err := ParseRecord(n.Meta); err == nil {
		d.group.view.down(process{name: n.Name, addr: addrOf(n), rec: rec}, time.Now())
	}
}

// NodeMeta returns the local member's encoded Record.
func (d *delegate) NodeMeta(int) []byte { return d.group.record().AppendBinary(nil) }

// LocalState returns the absent members for a state exchange.
func (d *delegate) LocalState(bool) []byte { return d.group.view.absent(time.Now()) }

func (d *delegate) MergeRemoteState(b []byte, _ bool) {
	list, err := parseAbsent(b)
	if err != nil {
		d.group.cfg.Logger.Debug("cannot decode absent members", "error", err)
		return
	}
	d.group.view.mergeAbsent(list, time.Now())
}

// NotifyMsg does nothing: the package sends no user messages.
func (d *delegate) NotifyMsg([]byte)                {}
func (d *delegate) GetBroadcasts(int, int) [][]byte { return nil }
