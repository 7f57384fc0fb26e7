package cage

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

const (
	delayReadBytes = 64 << 10
	// delayQueueBytes limits the data in flight per direction. It covers 250 ms at 1 Gbit/s.
	delayQueueBytes = 32 << 20
)

// Delay is a TCP proxy that delays each direction without limiting its rate, for kernels without
// netem. A new connection takes one additional round trip.
type Delay struct {
	OneWay time.Duration
	Dial   func(ctx context.Context) (net.Conn, error)
}

// Serve accepts connections until ctx is done and then waits for them to close.
func (d *Delay) Serve(ctx context.Context, ln net.Listener) error {
	stop := context.AfterFunc(ctx, func() { _ = ln.Close() })
	defer stop()
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		conn, err := ln.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return err
		}
		wg.Go(func() { d.connection(ctx, conn) })
	}
}

func (d *Delay) connection(ctx context.Context, client net.Conn) {
	defer client.Close()
	if !wait(ctx, 2*d.OneWay) {
		return
	}
	server, err := d.Dial(ctx)
	if err != nil {
		return
	}
	defer server.Close()
	stop := context.AfterFunc(ctx, func() {
		_ = client.Close()
		_ = server.Close()
	})
	defer stop()
	var wg sync.WaitGroup
	wg.Go(func() { d.oneWay(server, client) })
	wg.Go(func() { d.oneWay(client, server) })
	wg.Wait()
}

// A segment is data and its delivery time.
type segment struct {
	due  time.Time
	data []byte
}

// oneWay copies one direction. It half-closes the destination at EOF and closes it on an error.
func (d *Delay) oneWay(to, from net.Conn) {
	queue := make(chan segment, delayQueueBytes/delayReadBytes)
	go func() {
		defer close(queue)
		for {
			buf := make([]byte, delayReadBytes)
			n, err := from.Read(buf)
			if n > 0 {
				queue <- segment{time.Now().Add(d.OneWay), buf[:n]}
			}
			if err != nil {
				if !errors.Is(err, io.EOF) {
					_ = to.Close()
				}
				return
			}
		}
	}()
	for p := range queue {
		time.Sleep(time.Until(p.due))
		if _, err := to.Write(p.data); err != nil {
			_ = from.Close() // stops the reader, which closes queue
			for range queue {
			}
			return
		}
	}
	if tcp, ok := to.(*net.TCPConn); ok {
		_ = tcp.CloseWrite()
	}
}

// wait sleeps for d. It returns false if ctx is done first.
func wait(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-t.C:
		return true
	}
}
