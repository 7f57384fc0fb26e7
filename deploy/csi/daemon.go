package csi

import (
	"context"
	"time"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/control/controlpb"
	"github.com/shardwell/shardwell/internal/mount"
)

// Daemon is the part of the node's control API that the driver uses. Implementations must be safe
// for concurrent use.
type Daemon interface {
	Mount(ctx context.Context, req mount.Request) (mount.Reply, error)
	Release(ctx context.Context, dir string) error
	StoreLogs(ctx context.Context, dir string) error
	Usage(ctx context.Context, dir string) (*controlpb.UsageReply, error)
	Waits(ctx context.Context) (*controlpb.WaitsReply, error)
	Version(ctx context.Context) (*controlpb.VersionReply, error)
}

// Timeouts for daemon calls. The kubelet's own timeout is two minutes.
const (
	mountTimeout   = 60 * time.Second
	releaseTimeout = 8 * time.Second
	usageTimeout   = 10 * time.Second
	probeTimeout   = 3 * time.Second
)

// Socket is the path of the daemon's control socket, and implements [Daemon]. It opens a new connection for each call,
// so it reaches a restarted daemon without delay.
type Socket string

// Mount creates a mount, or updates the credentials of an existing one. The error matches
// [control.ErrNoNode] if the daemon is not running.
func (s Socket) Mount(ctx context.Context, req mount.Request) (reply mount.Reply, err error) {
	err = s.call(ctx, mountTimeout, func(ctx context.Context, c *control.Client) (err error) {
		reply, err = c.Mount(ctx, req)
		return err
	})
	return reply, err
}

// Release removes the mount at dir. The error matches [control.ErrNoNode] if the daemon is not
// running.
func (s Socket) Release(ctx context.Context, dir string) error {
	return s.call(ctx, releaseTimeout,
		func(ctx context.Context, c *control.Client) error { return c.Release(ctx, dir) })
}

// StoreLogs calls [control.Node.StoreLogs]. The error matches [control.ErrNoNode] if the daemon is not
// running.
func (s Socket) StoreLogs(ctx context.Context, dir string) error {
	return s.call(ctx, releaseTimeout,
		func(ctx context.Context, c *control.Client) error { return c.StoreLogs(ctx, dir) })
}

// Usage returns the size of the dataset mounted at dir. The error matches [control.ErrNoNode] if
// the daemon is not running.
func (s Socket) Usage(ctx context.Context, dir string) (u *controlpb.UsageReply, err error) {
	err = s.call(ctx, usageTimeout, func(ctx context.Context, c *control.Client) (err error) {
		u, err = c.Usage(ctx, dir)
		return err
	})
	return u, err
}

// Waits calls [control.Node.Waits]. The error matches [control.ErrNoNode] if the daemon is not running.
func (s Socket) Waits(ctx context.Context) (waits *controlpb.WaitsReply, err error) {
	err = s.call(ctx, probeTimeout, func(ctx context.Context, c *control.Client) (err error) {
		waits, err = c.Waits(ctx)
		return err
	})
	return waits, err
}

// Version returns the daemon's version. The error matches [control.ErrNoNode] if the daemon is not
// running.
func (s Socket) Version(ctx context.Context) (v *controlpb.VersionReply, err error) {
	err = s.call(ctx, probeTimeout, func(ctx context.Context, c *control.Client) (err error) {
		v, err = c.Version(ctx)
		return err
	})
	return v, err
}

// SetLeaving calls [control.Node.SetLeaving]. The error matches [control.ErrNoNode] if the daemon is not
// running.
func (s Socket) SetLeaving(ctx context.Context, leaving bool) error {
	return s.call(ctx, probeTimeout,
		func(ctx context.Context, c *control.Client) error { return c.SetLeaving(ctx, leaving) })
}

func (s Socket) call(ctx context.Context, limit time.Duration, do func(context.Context, *control.Client) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	c, err := control.Dial(ctx, string(s))
	if err != nil {
		return err
	}
	defer c.Close()
	return do(ctx, c)
}
