package kube

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
)

// StartupTaint is the key of the taint that keeps Pods off a node until its driver is ready.
const StartupTaint = "shardwell.io/not-ready"

// Bounds of the retry interval.
const (
	minBackoff = time.Second
	maxBackoff = time.Minute
)

// Untaint removes [StartupTaint] from the named node once ready returns nil and the driver is registered. It retries
// until it succeeds, or returns the context's cause if ctx is done first. After a permanent API error, it logs a
// warning and returns nil, because the driver can still serve volumes.
func Untaint(
	ctx context.Context, c *Client, name, driver string, ready func(context.Context) error, log *slog.Logger,
) error {
	lastLogged := ""
	for failures := 0; ; failures++ {
		removed, err := untaint(ctx, c, name, driver, ready)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case err == nil:
			if removed {
				log.Info("kube: removed startup taint", "node", name, "taint", StartupTaint)
			}
			return nil
		case isPermanent(err):
			log.Warn("kube: cannot remove startup taint", "node", name, "taint", StartupTaint, "err", err)
			return nil
		case err.Error() != lastLogged:
			lastLogged = err.Error()
			log.Info("kube: waiting to remove startup taint", "node", name, "err", err)
		}
		delay := backoff.Jitter(backoff.Exponential(minBackoff, maxBackoff, failures))
		if backoff.Sleep(ctx, delay) != nil {
			return context.Cause(ctx)
		}
	}
}

func untaint(ctx context.Context, c *Client, name, driver string, ready func(context.Context) error) (bool, error) {
	if err := ready(ctx); err != nil {
		return false, err
	}
	registered, err := c.Registered(ctx, name, driver)
	if err != nil {
		return false, err
	}
	if !registered {
		return false, errors.New("driver is not registered with the kubelet")
	}
	return c.RemoveTaint(ctx, name, StartupTaint)
}
