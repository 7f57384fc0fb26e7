package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/control"
)

// patient is a source that outlives its node: while that is restarted it waits, and then begins anew what was under way. A
// listing yields no name twice; a read calls begin again, and gives all of the object from there on.
type patient struct {
	source
	s streams

	mu   sync.Mutex
	away time.Time // since when the node does not answer; zero while it does
}

func (p *patient) List(ctx context.Context, req control.ListRequest, yield func(control.Entry) error) error {
	seen := make(map[string]struct{})
	return p.again(ctx, func() error {
		return p.source.List(ctx, req, func(e control.Entry) error {
			p.answered()
			if _, ok := seen[e.Name]; ok {
				return nil
			}
			seen[e.Name] = struct{}{}
			return yield(e)
		})
	})
}

func (p *patient) Read(ctx context.Context, req control.ReadRequest, begin func(control.Entry) error, write func([]byte) error) error {
	return p.again(ctx, func() error {
		return p.source.Read(ctx, req, func(e control.Entry) error {
			p.answered()
			return begin(e)
		}, write)
	})
}

// again calls ask until it ends for another reason than that the node went away, or the node has been away for too long.
func (p *patient) again(ctx context.Context, ask func() error) error {
	for {
		err := ask()
		if !errors.Is(err, control.ErrNoNode) || ctx.Err() != nil || p.missed() > backPatience {
			return err
		}
		select {
		case <-time.After(backPoll):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (p *patient) answered() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.away = time.Time{}
}

// missed says once that the node does not answer, and returns for how long.
func (p *patient) missed() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.away.IsZero() {
		p.away = time.Now()
		fmt.Fprintf(p.s.err, "the node does not answer: waiting up to %v for it\n", backPatience)
	}
	return time.Since(p.away)
}
