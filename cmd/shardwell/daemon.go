package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/cache/mem"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/node"
	"github.com/shardwell/shardwell/internal/tenant"
)

// A daemon is an in-process node and its control server.
type daemon struct {
	cfg      config.Config
	settings auth.Settings // at start-up
	node     *node.Node
	server   *control.Server
	stopped  chan struct{} // closed after both have stopped
	err      error         // valid once stopped is closed
}

// startDaemon runs a node until ctx is done. It takes ownership of keeper, which may be nil.
func startDaemon(ctx context.Context, s streams, cfg config.Config, settings auth.Settings,
	keeper *mount.Keeper, log *slog.Logger) (*daemon, error) {
	socket, users, err := listenControl(cfg)
	if err != nil {
		keeper.Close()
		return nil, err
	}
	n, err := node.New(cfg, log, keeper)
	if err != nil {
		_ = socket.Close()
		keeper.Close()
		return nil, err
	}
	n.FollowHeapLimit(func(bytes int64) { debug.SetMemoryLimit(bytes) })
	d := &daemon{
		cfg: cfg, settings: settings, node: n,
		server: control.NewServer(n, node.Version, log), stopped: make(chan struct{}),
	}
	d.server.Settings = d.currentSettings
	if users != nil {
		users.Node = n
		users.Budget = n.Budget()
		d.server.Users = users
	}
	remove := s.hooks.add(n.Detach)
	go func() {
		defer close(d.stopped)
		defer remove()
		d.err = d.run(ctx, socket)
		keeper.Close() // last, because this lets the next process start
	}()
	return d, nil
}

// listenControl opens the control socket. If cfg admits other users, it also returns their policy.
func listenControl(cfg config.Config) (net.Listener, *control.Users, error) {
	if len(cfg.AllowUsers) == 0 {
		socket, err := control.Listen(cfg.ControlSocket)
		return socket, nil, err
	}
	if os.Geteuid() != 0 {
		return nil, nil, usagef("--allow-users requires a node that runs as root")
	}
	policy := tenant.PolicyFrom(cfg)
	if err := policy.Validate(); err != nil {
		return nil, nil, err
	}
	socket, users, err := control.ListenShared(cfg.ControlSocket)
	if err != nil {
		return nil, nil, err
	}
	return socket, &control.Users{Listener: users, Allows: cfg.AllowsUser, Admit: policy.AdmitUser}, nil
}

// describe returns the settings of a node in this process. If the node's AWS profile is unreadable, the identity in the
// result matches no command's identity.
func describe(cfg config.Config) auth.Settings {
	settings, _ := auth.Describe(cfg)
	return settings
}

// currentSettings returns the start-up settings with the current identity, which changes with the credential files.
func (d *daemon) currentSettings() auth.Settings {
	settings := d.settings
	settings.Identity = describe(d.cfg).Identity
	return settings
}

// Settings implements describedNode.
func (d *daemon) Settings(context.Context) (auth.Settings, error) { return d.currentSettings(), nil }

// run runs the node and the server until either stops.
func (d *daemon) run(ctx context.Context, socket net.Listener) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer stop()
		return d.node.Run(ctx)
	})
	group.Go(func() error { return d.server.Run(ctx, socket) })
	group.Go(func() error {
		mem.TrimIdleHeap(ctx)
		return nil
	})
	group.Go(func() error {
		mem.SpaceCollections(ctx, d.node.GarbageBytes())
		return nil
	})
	err := group.Wait()
	if stoppedBy(ctx, err) {
		return nil
	}
	return err
}

// idlePollInterval is how often a temporary node checks whether it is still in use.
const idlePollInterval = time.Second

// retireIfIdle makes the node refuse new clients if it has no clients, mounts or uploads, and reports whether it did.
func (d *daemon) retireIfIdle() bool {
	return d.server.RefuseIfIdle(func() bool { return d.node.Mounts() > 0 || d.node.Uploading() })
}

// awaitOthers keeps the node running for other commands that have connected to it.
func (d *daemon) awaitOthers(s streams) {
	if !d.retireIfIdle() {
		fmt.Fprintln(s.err, "waiting for other commands that use this node; press Ctrl-C to stop")
		d.awaitIdle()
	}
}

// awaitIdle blocks until the node is unused or has stopped.
func (d *daemon) awaitIdle() {
	tick := time.NewTicker(idlePollInterval)
	defer tick.Stop()
	for !d.retireIfIdle() {
		select {
		case <-d.stopped:
			return
		case <-tick.C:
		}
	}
}

// stoppedBy reports whether err is the cause of ctx's cancellation.
func stoppedBy(ctx context.Context, err error) bool {
	return ctx.Err() != nil && err == context.Cause(ctx)
}
