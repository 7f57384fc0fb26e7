package control

import (
	"context"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

// A Warmer is a [Node] that supports warm-ups. [warm.Service] documents the operations.
type Warmer interface {
	StartWarm(ctx context.Context, req WarmRequest) (job warm.Job, joined bool, err error)
	FollowWarm(ctx context.Context, id string, report func(warm.Job) error) error
	WarmJobs(ctx context.Context) ([]warm.Job, error)
	CancelWarm(ctx context.Context, id string) error
	ApplyWarm(ctx context.Context, req WarmRequest, action warm.Action, report func(warm.Event) error) error
}

// A WarmRequest selects objects and their placement.
type WarmRequest struct {
	Spec   warm.Spec
	List   []byte      // the compressed list that Spec refers to, if any
	Caller auth.Caller // set by the server

	// Options holds the options that the caller has set, by YAML name. The node refuses origin
	// options that differ from its own.
	Options map[string]string
}
