// Package cage builds a test network from Linux network namespaces on a bridge. It runs processes
// in them, shapes and delays their links and counts traffic. It requires root and iproute2.
//
// Processes die with the test process, and the next cage removes whatever a killed test left
// behind. The root network namespace is not modified. All hosts share the test's mount namespace,
// so the test sees their mounts.
package cage

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// prefix starts the name of every namespace and temporary directory.
const prefix = "swe2e-"

// Network holds the addresses of all hosts.
const Network = "10.77.0.0/16"

// netMTU is the MTU of every link.
const netMTU = 1500

// maxHosts keeps the host number within the last byte of the address.
const maxHosts = 200

// A Cage is a network of hosts. Its methods are safe for concurrent use.
type Cage struct {
	Dir string // holds logs and files; Close removes it unless KeepDir is set

	KeepDir bool

	id     string // prefix, process ID and serial number
	bridge *Host

	mu            sync.Mutex
	hosts         []*Host
	newHostBridge string // bridge for new hosts
}

var serial atomic.Int64

// New returns an empty network with a directory under os.TempDir.
func New() (*Cage, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("cage: network namespaces need root")
	}
	sweepOnce.Do(sweep)
	c := &Cage{newHostBridge: "br0", id: fmt.Sprintf("%s%d-%d", prefix, os.Getpid(), serial.Add(1))}
	c.Dir = filepath.Join(os.TempDir(), c.id)
	if err := os.MkdirAll(c.Dir, 0o755); err != nil {
		return nil, fmt.Errorf("cage: %w", err)
	}
	b, err := c.namespace("br", "")
	if err != nil {
		return nil, err
	}
	c.bridge = b
	err = ip(
		"-n", b.NS, "link", "add", "br0", "type", "bridge", "mcast_snooping", "0",
	)
	if err == nil {
		err = ip("-n", b.NS, "link", "set", "br0", "up")
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Host adds a host with the next free address. The name has at most 8 letters and digits.
func (c *Cage) Host(name string) (*Host, error) {
	return c.addHost(name, func(h *Host, port string) error {
		mtu := strconv.Itoa(netMTU)
		return ip("-n", c.bridge.NS, "link", "add", port, "mtu", mtu, "type", "veth",
			"peer", "name", "eth0", "mtu", mtu, "netns", h.NS)
	})
}

// DistantHost is like [Cage.Host], but all traffic of the host takes the path p.
func (c *Cage) DistantHost(name string, p Path) (*Host, error) {
	if p.RateMbit <= 0 {
		return nil, errors.New("cage: a path needs a rate")
	}
	p.Queue = cmp.Or(p.Queue, defaultQueueMS*time.Millisecond)
	return c.addHost(name, func(h *Host, port string) error {
		far, err := h.openTAP("eth0")
		if err != nil {
			return err
		}
		near, err := c.bridge.openTAP(port)
		if err != nil {
			return errors.Join(err, far.Close())
		}
		h.line = startDelayLine(p, near, far)
		// A real service has many servers, so a connection cannot start with what earlier ones have learned.
		return h.setTCP("no_metrics_save", "1")
	})
}

// addHost calls connect to create the host's eth0 and the device port in the bridge's namespace.
//
// Whatever the machine's defaults are, the host uses CUBIC and the buffer limits of most distributions. The route
// selects CUBIC, because a namespace can set its default only to an algorithm that the machine allows to all users.
func (c *Cage) addHost(name string, connect func(h *Host, port string) error) (*Host, error) {
	c.mu.Lock()
	n, bridge := len(c.hosts)+1, c.newHostBridge
	c.mu.Unlock()
	if n > maxHosts {
		return nil, fmt.Errorf("cage: more than %d hosts", maxHosts)
	}
	h, err := c.namespace(name, fmt.Sprintf("10.77.0.%d", n))
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	c.hosts = append(c.hosts, h)
	c.mu.Unlock()
	port := "p-" + name
	err = connect(h, port)
	for _, args := range [][]string{
		{"-n", c.bridge.NS, "link", "set", port, "master", bridge, "up"},
		{"-n", h.NS, "addr", "add", h.IP + "/16", "dev", "eth0"},
		{"-n", h.NS, "link", "set", "eth0", "up"},
	} {
		if err == nil {
			err = ip(args...)
		}
	}
	if err != nil {
		return nil, err
	}
	err = errors.Join(
		h.SetCongestionControl("cubic"), h.setTCP("rmem", "4096 131072 6291456"), h.setTCP("wmem", "4096 16384 4194304"),
	)
	return h, err
}

// Rack adds a second bridge, connected to the first by l. Hosts added later attach to it.
func (c *Cage) Rack(l Link) error {
	ns := c.bridge.NS
	for _, args := range [][]string{
		{"link", "add", "br1", "type", "bridge", "mcast_snooping", "0"},
		{"link", "set", "br1", "up"},
		{"link", "add", "x0", "mtu", strconv.Itoa(netMTU), "type", "veth", "peer", "name", "x1", "mtu", strconv.Itoa(netMTU)},
		{"link", "set", "x0", "master", "br0", "up"},
		{"link", "set", "x1", "master", "br1", "up"},
	} {
		if err := ip(append([]string{"-n", ns}, args...)...); err != nil {
			return err
		}
	}
	for _, dev := range []string{"x0", "x1"} {
		if err := l.shape(ns, dev); err != nil {
			return err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.newHostBridge = "br1"
	return nil
}

// RackBytes returns the bytes that have entered and left the second rack.
func (c *Cage) RackBytes() (in, out int64, err error) { return c.bridge.bytes("x1") }

// namespace creates a network namespace with its loopback interface up.
func (c *Cage) namespace(name, addr string) (*Host, error) {
	h := &Host{Name: name, IP: addr, NS: c.id + "-" + name, cage: c}
	if err := ip("netns", "add", h.NS); err != nil {
		return nil, err
	}
	if err := ip("-n", h.NS, "link", "set", "lo", "up"); err != nil {
		return nil, err
	}
	return h, nil
}

// Close kills all processes, detaches the mounts under Dir, and removes the namespaces and files.
func (c *Cage) Close() error {
	c.mu.Lock()
	hosts := c.hosts
	c.hosts = nil
	c.mu.Unlock()
	var errs []error
	for _, h := range hosts {
		errs = append(errs, h.stopAll())
		if h.line != nil {
			errs = append(errs, h.line.close())
		}
	}
	errs = append(errs, detachBelow(c.Dir))
	if c.bridge != nil {
		hosts = append(hosts, c.bridge)
	}
	for _, h := range hosts {
		errs = append(errs, ip("netns", "del", h.NS))
	}
	if !c.KeepDir {
		errs = append(errs, os.RemoveAll(c.Dir))
	}
	return errors.Join(errs...)
}

func ip(args ...string) error { return run("ip", args...) }

func run(name string, args ...string) error {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("cage: %s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}
