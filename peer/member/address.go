package member

import (
	"errors"
	"net"
	"net/netip"
	"slices"
)

// errNoAddress indicates that the host has no routable IPv4 address.
var errNoAddress = errors.New("no routable IPv4 address: set --advertise")

// defaultAddr returns the source address of the default IPv4 route, or else the first routable
// address of an interface that is up. It sends no packets.
func defaultAddr() (netip.Addr, error) {
	if c, err := net.Dial("udp4", "192.0.2.1:9"); err == nil { // reserved for documentation (RFC 5737)
		defer c.Close()
		if a := c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(); routable(a) {
			return a, nil
		}
	}
	all, err := net.Interfaces()
	if err != nil {
		return netip.Addr{}, err
	}
	slices.SortFunc(all, func(a, b net.Interface) int { return a.Index - b.Index })
	for _, i := range all {
		addrs, err := i.Addrs()
		if err != nil || i.Flags&net.FlagUp == 0 {
			continue
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && routable(p.Addr().Unmap()) {
				return p.Addr().Unmap(), nil
			}
		}
	}
	return netip.Addr{}, errNoAddress
}

func routable(a netip.Addr) bool {
	return a.Is4() && !a.IsLoopback() && !a.IsLinkLocalUnicast() && !a.IsUnspecified()
}
