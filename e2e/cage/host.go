package cage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A Host is a network namespace in a [Cage].
type Host struct {
	Name string
	IP   string // address of eth0
	NS   string // namespace name for ip-netns(8)

	cage *Cage
	line *delayLine // nil unless the host is distant

	mu    sync.Mutex
	procs []*Process
}

// Do runs f on a thread in the host's network namespace. Sockets that f opens belong to the
// namespace; goroutines that it starts do not.
func (h *Host) Do(f func() error) error {
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		home, err := enter(h.NS)
		if err != nil {
			done <- err // the locked thread exits with the goroutine
			return
		}
		err = f()
		if back := leave(home); back != nil {
			done <- errors.Join(err, back) // the thread must not be reused
			return
		}
		runtime.UnlockOSThread()
		done <- err
	}()
	return <-done
}

// enter moves the calling thread into ns and returns a descriptor for its previous namespace.
func enter(ns string) (home int, err error) {
	home, err = unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, fmt.Errorf("cage: own namespace: %w", err)
	}
	fd, err := unix.Open("/run/netns/"+ns, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err == nil {
		err = unix.Setns(fd, unix.CLONE_NEWNET)
		_ = unix.Close(fd)
	}
	if err != nil {
		_ = unix.Close(home)
		return -1, fmt.Errorf("cage: enter namespace %s: %w", ns, err)
	}
	return home, nil
}

func leave(home int) error {
	defer unix.Close(home)
	if err := unix.Setns(home, unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("cage: return to own namespace: %w", err)
	}
	return nil
}

// Listen opens a TCP listener on the host. Any goroutine may use it.
func (h *Host) Listen(addr string) (net.Listener, error) {
	var ln net.Listener
	err := h.Do(func() (err error) {
		ln, err = net.Listen("tcp4", addr)
		return err
	})
	return ln, err
}

// Dial connects from the host to a literal IPv4 address and port. It has the signature of
// http.Transport.DialContext.
func (h *Host) Dial(ctx context.Context, _, addr string) (net.Conn, error) {
	var conn net.Conn
	err := h.Do(func() (err error) {
		d := net.Dialer{Timeout: 10 * time.Second}
		conn, err = d.DialContext(ctx, "tcp4", addr)
		return err
	})
	return conn, err
}

// A Link describes the traffic shaping of both directions of an interface.
type Link struct {
	RateMbit int // including headers; 0 means unlimited
	QueueMS  int // maximum queueing delay; 0 means 50
	// SwitchKiB, if set, replaces QueueMS. The switch then queues that much for the host, and the host drops nothing
	// that it sends.
	SwitchKiB int
}

const (
	defaultQueueMS = 50
	hostQueueKiB   = 64 << 10 // more than all of a host's sockets queue
)

// burstBytes is 2 ms at 500 Mbit/s. A smaller tbf burst loses throughput when timers are late.
const burstBytes = 128 << 10

// Shape limits the host's send and receive rates.
func (h *Host) Shape(l Link) error {
	if l.QueueMS == 0 {
		l.QueueMS = defaultQueueMS
	}
	sending := l
	if l.SwitchKiB > 0 {
		sending.SwitchKiB = hostQueueKiB
	}
	return errors.Join(sending.shape(h.NS, "eth0"), l.shape(h.cage.bridge.NS, "p-"+h.Name))
}

// shape limits the send rate of one interface.
func (l Link) shape(ns, dev string) error {
	if l.RateMbit == 0 {
		_ = run("tc", "-n", ns, "qdisc", "del", "dev", dev, "root") // fails if there was no limit
		return nil
	}
	queue := fmt.Sprintf("latency %dms", max(l.QueueMS, 1))
	if l.SwitchKiB > 0 {
		queue = fmt.Sprintf("limit %dkb", l.SwitchKiB)
	}
	return run("tc", strings.Fields(fmt.Sprintf("-n %s qdisc replace dev %s root tbf rate %dmbit burst %d %s",
		ns, dev, l.RateMbit, burstBytes, queue))...)
}

// ShapeTo limits what an otherwise unlimited host sends to one other host.
func (h *Host) ShapeTo(to *Host, kbit int) error {
	for _, command := range []string{
		"qdisc add dev eth0 root handle 1: htb",
		"class add dev eth0 parent 1: classid 1:1 htb rate 10gbit quantum 65536",
		fmt.Sprintf("qdisc add dev eth0 parent 1:1 tbf rate %dkbit burst %d latency 50ms", kbit, burstBytes),
		"filter add dev eth0 parent 1: protocol ip u32 match ip dst " + to.IP + " flowid 1:1",
	} {
		if err := run("tc", append([]string{"-n", h.NS}, strings.Fields(command)...)...); err != nil {
			return err
		}
	}
	return nil
}

// JumboMTU is the MTU after [Host.UseLargePackets].
const JumboMTU = 9000

// UseLargePackets makes the host's new connections behave as on a fast link: they use jumbo frames, and pass 60 KiB at
// a time to the interface. A slow link would otherwise cost several times as much CPU time for each byte.
func (h *Host) UseLargePackets() error {
	mtu := strconv.Itoa(JumboMTU)
	return errors.Join(
		ip("-n", h.NS, "link", "set", "eth0", "mtu", mtu),
		ip("-n", h.cage.bridge.NS, "link", "set", "p-"+h.Name, "mtu", mtu),
		h.setTCP("min_tso_segs", "7"),
	)
}

// setTCP sets the sysctl net.ipv4.tcp_NAME in the host's namespace.
func (h *Host) setTCP(name, value string) error {
	return h.Do(func() error { return os.WriteFile("/proc/sys/net/ipv4/tcp_"+name, []byte(value), 0) })
}

// SetCongestionControl selects the algorithm, such as "bbr", with which the host's new connections send.
func (h *Host) SetCongestionControl(algorithm string) error { return h.setRoute("congctl", algorithm) }

// SetMinRetransmitTimeout replaces TCP's default of 200 ms, and selects CUBIC.
func (h *Host) SetMinRetransmitTimeout(d time.Duration) error {
	return h.setRoute("congctl", "cubic", "rto_min", fmt.Sprintf("%dms", d.Milliseconds()))
}

// setRoute replaces the options of the route to the other hosts; see ip-route(8).
func (h *Host) setRoute(options ...string) error {
	return ip(append([]string{"-n", h.NS, "route", "replace", Network, "dev", "eth0", "src", h.IP}, options...)...)
}

// SetLink connects or disconnects the host.
func (h *Host) SetLink(up bool) error {
	state := "down"
	if up {
		state = "up"
	}
	return ip("-n", h.cage.bridge.NS, "link", "set", "p-"+h.Name, state)
}

// Bytes returns the host's interface counters, which include headers.
func (h *Host) Bytes() (received, sent int64, err error) { return h.bytes("eth0") }

func (h *Host) bytes(dev string) (received, sent int64, err error) {
	err = h.Do(func() error {
		data, err := os.ReadFile("/proc/thread-self/net/dev")
		if err != nil {
			return err
		}
		for line := range bytes.Lines(data) {
			name, counters, ok := bytes.Cut(bytes.TrimSpace(line), []byte(":"))
			f := bytes.Fields(counters)
			if !ok || string(name) != dev || len(f) < 9 {
				continue
			}
			received, err = strconv.ParseInt(string(f[0]), 10, 64)
			if err != nil {
				return err
			}
			sent, err = strconv.ParseInt(string(f[8]), 10, 64)
			return err
		}
		return fmt.Errorf("cage: host %s: no %s", h.Name, dev)
	})
	return received, sent, err
}

// OpenedConnections returns how many TCP connections the host has initiated.
func (h *Host) OpenedConnections() (count int64, err error) {
	err = h.Do(func() error {
		data, err := os.ReadFile("/proc/thread-self/net/snmp")
		if err != nil {
			return err
		}
		// The second line that starts with "Tcp:" has the values, of which ActiveOpens is the fifth.
		values := data[bytes.LastIndex(data, []byte("\nTcp:"))+1:]
		var skipped int64
		_, err = fmt.Sscanf(string(values), "Tcp: %d %d %d %d %d", &skipped, &skipped, &skipped, &skipped, &count)
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("cage: host %s: TCP counters: %w", h.Name, err)
	}
	return count, nil
}
