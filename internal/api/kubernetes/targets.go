package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/peer/rpc"
)

// targetTimeout exceeds the timeout with which a node forwards the call.
const targetTimeout = 15 * time.Second

// Sync asks the nodes to keep t cached and returns its status; see [warm.Service.Sync]. The node fills in t's Access
// and Tenant fields from a. See [Client] for the errors.
func (c *Client) Sync(ctx context.Context, t *warm.Target, a Access) (*warm.Status, error) {
	access, err := encodeAccess(a)
	if err != nil {
		return nil, err
	}
	req := &kubernetespb.SyncRequest{Target: t, Access: access}
	resp, err := c.datasets.Sync(ctx, req, rpc.Timeout(targetTimeout))
	return resp, callError(err)
}

// Release stops the work on the named target and frees its reserved cache space; see [warm.Service.Release].
func (c *Client) Release(ctx context.Context, name string) error {
	_, err := c.datasets.Release(ctx, &kubernetespb.ReleaseRequest{Name: name}, rpc.Timeout(targetTimeout))
	return callError(err)
}

// Targets returns the names of the targets that have reserved cache space; see [warm.Service.Targets].
func (c *Client) Targets(ctx context.Context) ([]string, error) {
	resp, err := c.datasets.Targets(ctx, &kubernetespb.Empty{}, rpc.Timeout(targetTimeout))
	return resp.GetNames(), callError(err)
}

// ServeTargets registers the handlers for [Client.Sync], [Client.Release] and [Client.Targets] on e.
func ServeTargets(e *rpc.Endpoint, s *warm.Service) {
	kubernetespb.RegisterDatasetsServer(e, datasetServer{warm: s})
}

type datasetServer struct {
	kubernetespb.UnimplementedDatasetsServer
	warm *warm.Service
}

func (s datasetServer) Sync(ctx context.Context, req *kubernetespb.SyncRequest) (*warm.Status, error) {
	access, err := proto.Marshal(req.GetAccess())
	if err != nil {
		return nil, err
	}
	target := cmp.Or(req.GetTarget(), &warm.Target{})
	if target.Force {
		return nil, errors.New("a Dataset cannot evict mounted data")
	}
	target.Access = access
	target.Tenant = req.GetAccess().GetTenant().GetName()
	status, err := s.warm.Sync(ctx, target)
	return status, control.Classify(err)
}

func (s datasetServer) Release(ctx context.Context, req *kubernetespb.ReleaseRequest) (*kubernetespb.Empty, error) {
	return emptyResponse(s.warm.Release(ctx, req.GetName()))
}

func (s datasetServer) Targets(context.Context, *kubernetespb.Empty) (*kubernetespb.TargetsResponse, error) {
	return &kubernetespb.TargetsResponse{Names: s.warm.Targets()}, nil
}

// Marshal encodes a in the form that [SourceOpener.Open] accepts. It returns a [config.Error] if a has an option that
// nodes do not accept over the network.
func (a Access) Marshal() ([]byte, error) {
	m, err := encodeAccess(a)
	if err != nil {
		return nil, err
	}
	return proto.Marshal(m)
}

// A SourceOpener runs on a node and opens the origin directory of a warm-up target, using the target's credentials.
type SourceOpener struct {
	Node       config.Config
	Authorizer *auth.Authorizer
	Metadata   objstore.MetadataSource
}

// Open implements the OpenSource function of [warm.Config].
func (o SourceOpener) Open(ctx context.Context, access []byte) (*warm.Source, error) {
	var m kubernetespb.Access
	if err := proto.Unmarshal(access, &m); err != nil {
		return nil, fmt.Errorf("malformed access: %w", err)
	}
	dir, err := decodeAccess(&m).Open(ctx, o.Node, o.Authorizer)
	if err != nil {
		return nil, err
	}
	p := dir.Principal
	return &warm.Source{
		Bucket: p.Bucket(), Prefix: dir.Prefix, Identity: p.Identity(),
		Metadata: p.Metadata(o.Metadata), Close: p.Close,
	}, nil
}
