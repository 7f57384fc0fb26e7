package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/control"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/node"
)

// daemon is a node in this process and its control socket.
type daemon struct {
	node    *node.Node
	server  *control.Server
	stopped chan struct{} // closed when both have ended
	err     error         // why; to be read after stopped
}

// startDaemon starts a node, which runs until ctx ends. With a turn it goes on with the
// mounts of a predecessor; it takes the turn over.
func startDaemon(ctx context.Context, s streams, cfg config.Config, turn *mount.Keeper, log *slog.Logger) (*daemon, error) {
	socket, err := control.Listen(cfg.ControlSocket)
	if err != nil {
		turn.Close()
		return nil, err
	}
	n, err := node.New(cfg, log, turn)
	if err != nil {
		_ = socket.Close()
		turn.Close()
		return nil, err
	}
	d := &daemon{node: n, server: control.NewServer(n, node.Version, log), stopped: make(chan struct{})}
	remove := s.last.add(n.Detach)
	go func() {
		defer close(d.stopped)
		defer remove()
		d.err = d.run(ctx, socket)
		turn.Close() // last of all: the next one begins now
	}()
	return d, nil
}

// run returns when node and socket have ended; each ends the other.
func (d *daemon) run(ctx context.Context, socket net.Listener) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer stop()
		return d.node.Run(ctx)
	})
	group.Go(func() error { return d.server.Run(ctx, socket) })
	err := group.Wait()
	if stoppedBy(ctx, err) {
		return nil
	}
	return err
}

// usePoll is how often a node that a command runs for itself looks whether anybody needs it.
const usePoll = time.Second

// used reports whether other commands use the node, or something is mounted.
func (d *daemon) used() bool { return d.server.Connections() > 0 || d.node.Mounts() > 0 }

// awaitOthers returns when the node has ended, or nobody uses it: commands that found it take it for the machine's.
func (d *daemon) awaitOthers(s streams) {
	if !d.used() {
		return
	}
	fmt.Fprintln(s.err, "other commands use the node of this one: it stays for them until Ctrl-C")
	tick := time.NewTicker(usePoll)
	defer tick.Stop()
	for d.used() {
		select {
		case <-d.stopped:
			return
		case <-tick.C:
		}
	}
}

// stoppedBy reports whether err only says that ctx ended.
func stoppedBy(ctx context.Context, err error) bool {
	return ctx.Err() != nil && err == context.Cause(ctx)
}
