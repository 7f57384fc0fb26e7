package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/objects"
)

const (
	reconnectTimeout  = 2 * time.Minute // while the local node restarts
	reconnectInterval = time.Second
)

// A reconnectingSource retries requests while the node restarts. A retried List skips entries that
// it has already yielded. A retried Read calls begin again and restarts at offset 0.
type reconnectingSource struct {
	source
	reconnector
}

// A reconnector repeats requests while the node restarts. It is safe for concurrent use.
type reconnector struct {
	s streams

	mu        sync.Mutex
	downSince time.Time // zero while the node is reachable
}

func (p *reconnectingSource) List(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
	seen := make(map[string]struct{})
	return p.retry(ctx, func() error {
		return p.source.List(ctx, req, func(e objects.Entry) error {
			p.markReachable()
			if _, ok := seen[e.Name]; ok {
				return nil
			}
			seen[e.Name] = struct{}{}
			return yield(e)
		})
	})
}

func (p *reconnectingSource) Read(
	ctx context.Context, req objects.ReadRequest, begin func(objects.Entry) error, write func([]byte) error,
) error {
	return p.retry(ctx, func() error {
		return p.source.Read(ctx, req, func(e objects.Entry) error {
			p.markReachable()
			return begin(e)
		}, write)
	})
}

// isNodeDown reports whether err means that the node has gone or is frozen.
func isNodeDown(err error) bool {
	return errors.Is(err, control.ErrNoNode) || errors.Is(err, control.ErrUnresponsive)
}

// whileResponsive returns the result of do, which makes system calls in the mount at dir. It abandons do if
// ctx ends, or if the mount leaves a statfs unanswered for timeout.
func whileResponsive(ctx context.Context, dir string, timeout time.Duration, do func() error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for backoff.Sleep(ctx, reconnectInterval) == nil {
			late := time.AfterFunc(timeout, func() { cancel(fmt.Errorf("%s: %w", dir, control.ErrUnresponsive)) })
			_ = unix.Statfs(dir, new(unix.Statfs_t)) // an error is an answer too
			late.Stop()
		}
	}()
	result := make(chan error, 1)
	go func() { result <- do() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// retry repeats request while the node is unavailable, up to the reconnect timeout.
func (p *reconnector) retry(ctx context.Context, request func() error) error {
	for {
		err := request()
		if !isNodeDown(err) || ctx.Err() != nil || p.downtime() > reconnectTimeout {
			return err
		}
		if backoff.Sleep(ctx, reconnectInterval) != nil {
			return context.Cause(ctx)
		}
	}
}

func (p *reconnector) markReachable() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.downSince = time.Time{}
}

// downtime returns how long the node has been unavailable. It prints one notice per outage.
func (p *reconnector) downtime() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.downSince.IsZero() {
		p.downSince = time.Now()
		fmt.Fprintf(p.s.err, "node unavailable; retrying for up to %v\n", reconnectTimeout)
	}
	return time.Since(p.downSince)
}
