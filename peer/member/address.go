package member

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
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
	local, err := localAddrs()
	if err != nil {
		return netip.Addr{}, err
	}
	for _, l := range local {
		if routable(l.addr) {
			return l.addr, nil
		}
	}
	return netip.Addr{}, errNoAddress
}

// ResolveAddr returns the address to advertise for spec, which is an IP address, a network in CIDR notation or the name
// of an interface. For a network or an interface, it picks the first matching address of this host, ignoring link-local
// addresses and interfaces that are down. It prefers IPv4, and requires IPv4 if bind is an IPv4 address. It fails if
// the interfaces cannot be listed or no address matches.
func ResolveAddr(spec string, bind netip.Addr) (netip.Addr, error) {
	if addr, err := netip.ParseAddr(spec); err == nil {
		return addr, nil
	}
	local, err := localAddrs()
	if err != nil {
		return netip.Addr{}, err
	}
	network, _ := netip.ParsePrefix(spec) // contains nothing if spec is a name
	var matches []netip.Addr
	var choices []string
	for _, l := range local {
		if l.addr.IsLinkLocalUnicast() {
			continue
		}
		choices = append(choices, l.name+" "+l.addr.String())
		if l.name == spec || network.Contains(l.addr) {
			matches = append(matches, l.addr)
		}
	}
	if len(matches) == 0 {
		return netip.Addr{}, fmt.Errorf("%q matches none of this host's addresses (%s)",
			spec, strings.Join(choices, ", "))
	}
	addr := matches[max(0, slices.IndexFunc(matches, netip.Addr.Is4))]
	if bind.Is4() && !addr.Is4() {
		return netip.Addr{}, fmt.Errorf("%q has only IPv6 addresses, which need --bind and --peer-bind on [::]", spec)
	}
	return addr, nil
}

type localAddr struct {
	name string // of the interface
	addr netip.Addr
}

// localAddrs returns the addresses of the interfaces that are up, in the order of the interfaces.
func localAddrs() (local []localAddr, err error) {
	all, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	slices.SortFunc(all, func(a, b net.Interface) int { return a.Index - b.Index })
	for _, i := range all {
		addrs, err := i.Addrs()
		if err != nil || i.Flags&net.FlagUp == 0 {
			continue
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil {
				local = append(local, localAddr{name: i.Name, addr: p.Addr().Unmap()})
			}
		}
	}
	return local, nil
}

func routable(a netip.Addr) bool {
	return a.Is4() && !a.IsLoopback() && !a.IsLinkLocalUnicast() && !a.IsUnspecified()
}
