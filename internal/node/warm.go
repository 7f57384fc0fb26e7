package node

import (
	"context"
	"fmt"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore/s3"
)

// Warm implements [control.Warmer]. It waits until the node has tried to join the cluster. These warm-ups always use
// the node's origin settings and credentials, so Warm refuses options that select different ones.
func (n *Node) Warm(
	ctx context.Context, action warm.Action, t *warm.Target, options map[string]string, report func(*warm.Status) error,
) error {
	for key, value := range options {
		if cfg, err := auth.Options(n.cfg, map[string]string{key: value}); err != nil {
			return err
		} else if !sameClient(auth.S3Config(cfg), auth.S3Config(n.cfg)) || !auth.SameClouds(cfg, n.cfg) {
			return &config.Error{
				What: fmt.Sprintf(
					"option %q differs from the node's, and warm-ups use the node's options and credentials", key),
				Do: "remove it, use a node that has it (--control-socket), or add --node-settings",
			}
		}
	}
	return n.doJoined(ctx, func(ctx context.Context) error { return n.withNames(n.warm.Apply(ctx, action, t, report)) })
}

// sameClient reports whether a and b are equal, apart from the spelling of their endpoints.
func sameClient(a, b s3.Config) bool {
	endpointA, errA := a.Origin()
	endpointB, errB := b.Origin()
	sameEndpoint := errA == nil && errB == nil && endpointA == endpointB
	return sameEndpoint && a.Credentials == b.Credentials && a.SameConnection(b)
}
