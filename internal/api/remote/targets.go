package remote

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/rpc"
)

// targetTimeout exceeds the timeout with which a node forwards the call.
const targetTimeout = 15 * time.Second

var (
	syncMethod    = Method[warm.Target, warm.TargetStatus]{Name: "remote.Sync", Timeout: targetTimeout}
	releaseMethod = Method[string, struct{}]{Name: "remote.Release", Timeout: targetTimeout}
	targetsMethod = Method[struct{}, []string]{Name: "remote.Targets", Timeout: targetTimeout}
)

// Sync calls [warm.Service.Sync] for a target whose Access and Tenant it takes from a.
func (c *Client) Sync(ctx context.Context, t warm.Target, a Access) (warm.TargetStatus, error) {
	t.Access, _ = json.Marshal(a) // cannot fail
	t.Tenant = a.Tenant.Name
	return syncMethod.Call(ctx, c, t)
}

// Release calls [warm.Service.Release].
func (c *Client) Release(ctx context.Context, name string) error {
	_, err := releaseMethod.Call(ctx, c, name)
	return err
}

// Targets calls [warm.Service.Targets].
func (c *Client) Targets(ctx context.Context) ([]string, error) {
	return targetsMethod.Call(ctx, c, struct{}{})
}

// ServeTargets registers the node's side of Sync, Release and Targets.
func ServeTargets(e *rpc.Endpoint, s *warm.Service) {
	syncMethod.Handle(e, s.Sync)
	releaseMethod.Handle(e, func(ctx context.Context, name string) (struct{}, error) { return struct{}{}, s.Release(ctx, name) })
	targetsMethod.Handle(e, func(context.Context, struct{}) ([]string, error) { return s.Targets(), nil })
}

// A SourceOpener authenticates the targets of [Client.Sync] on a node.
type SourceOpener struct {
	Node       config.Config
	Authorizer *auth.Authorizer
	Metadata   objstore.MetadataSource
}

// Open implements the OpenSource function of [warm.Config].
func (o SourceOpener) Open(ctx context.Context, access []byte) (*warm.Source, error) {
	var a Access
	if json.Unmarshal(access, &a) != nil {
		return nil, errors.New("malformed access") // the JSON error could quote a key
	}
	dir, err := a.Open(ctx, o.Node, o.Authorizer)
	if err != nil {
		return nil, err
	}
	p := dir.Principal
	return &warm.Source{Bucket: p.Bucket(), Prefix: dir.Prefix, Identity: p.Identity(), Metadata: p.Metadata(o.Metadata), Close: p.Close}, nil
}
