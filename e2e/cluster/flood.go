package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"time"
)

// Flood attacks the node's three TCP ports without authenticating. It sends unfinished messages
// that announce large sizes, and then opens idle connections to each port. The connections stay
// open until ctx ends or the node closes them.
func (n *Node) Flood(ctx context.Context, idle int) error {
	peer, gossip := fmt.Sprintf("%s:%d", n.Host.IP, PeerPort), fmt.Sprintf("%s:%d", n.Host.IP, gossipPort)
	metrics := fmt.Sprintf("127.0.0.1:%d", metricsPort)
	// A TLS record that starts a 60 KiB ClientHello, and a memberlist stream with a 16 MiB message.
	clientHello := append([]byte("\x16\x03\x01\x3f\x04\x01\x00\xf0\x00"), make([]byte, 0x3f00)...)
	gossipState := append([]byte("\xf4\x09shardwell\x0a\x01\x00\x00\x00"), make([]byte, 15<<20)...)
	for _, attack := range []struct {
		addr  string
		conns int
		data  []byte
	}{
		{peer, 64, unfinishedRPC()},
		{gossip, 64, gossipState},
		{peer, 512, clientHello},
		{gossip, 512, clientHello},
		{metrics, 512, []byte("POST /healthz HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n")},
		{gossip, idle, nil},
		{metrics, idle, nil},
		{peer, idle, nil},
	} {
		for range attack.conns {
			c, err := n.Host.Dial(ctx, "tcp", attack.addr)
			if err != nil {
				return fmt.Errorf("cluster: flood %s: %w", attack.addr, err)
			}
			_ = c.SetWriteDeadline(time.Now().Add(time.Second))
			_, _ = c.Write(attack.data) // the node may close the connection at any time
			go holdOpen(ctx, c)
		}
	}
	return nil
}

func holdOpen(ctx context.Context, c net.Conn) {
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	for buf := make([]byte, 256); ; {
		if _, err := c.Read(buf); err != nil {
			return
		}
	}
}

// unfinishedRPC returns an HTTP/2 connection (RFC 9113) with the first 15 MiB of a 16 MiB gRPC
// request.
func unfinishedRPC() []byte {
	const data, headers, settings, endHeaders = 0, 1, 4, 4
	b := bytes.NewBufferString("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	frame := func(kind, flags, stream byte, payload []byte) {
		b.Write(binary.BigEndian.AppendUint32(nil, uint32(len(payload))<<8|uint32(kind)))
		b.Write([]byte{flags, 0, 0, 0, stream})
		b.Write(payload)
	}
	var fields []byte // HPACK literals
	for _, f := range [][2]string{
		{":method", "POST"}, {":scheme", "http"}, {":authority", "x"},
		{":path", "/shardwell.peer.v1.Peer/Head"}, {"content-type", "application/grpc"},
	} {
		fields = fmt.Appendf(fields, "\x00%c%s%c%s", len(f[0]), f[0], len(f[1]), f[1])
	}
	frame(settings, 0, 0, nil)
	frame(headers, endHeaders, 1, fields)
	frame(data, 0, 1, []byte{0, 1, 0, 0, 0})
	for range 15 << 20 / (16 << 10) {
		frame(data, 0, 1, make([]byte, 16<<10))
	}
	return b.Bytes()
}

// FloodFrom opens connections to the node's three TCP ports until ctx ends, from the given number of
// loopback addresses. They send nothing or an unfinished message. The latest open connections are kept.
func (n *Node) FloodFrom(ctx context.Context, rng *rand.Rand, addresses, open int) error {
	targets := []string{
		fmt.Sprintf("%s:%d", n.Host.IP, PeerPort),
		fmt.Sprintf("%s:%d", n.Host.IP, gossipPort),
		fmt.Sprintf("127.0.0.1:%d", metricsPort),
	}
	messages := []string{"", "", "\x16\x03\x01\x3f\x04\x01", "GET /healthz HTTP/1.1\r\n"}
	conns := make([]net.Conn, 0, open)
	defer func() {
		for _, c := range conns {
			c.Close()
		}
	}()
	return n.Host.Do(func() error {
		for ctx.Err() == nil {
			source := 2 + rng.IntN(min(addresses, 1<<24-3))
			dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, byte(source>>16), byte(source>>8), byte(source))}}
			c, err := dialer.DialContext(ctx, "tcp4", targets[rng.IntN(len(targets))])
			if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded) {
				return nil
			}
			if err != nil {
				return err
			}
			_ = c.(*net.TCPConn).SetLinger(0)                           // leaves no port in TIME_WAIT
			_, _ = io.WriteString(c, messages[rng.IntN(len(messages))]) // the node may close it at any time
			if len(conns) == open {
				conns[0].Close()
				conns = conns[1:]
			}
			conns = append(conns, c)
		}
		return nil
	})
}
