package kubernetes

import (
	"context"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

// volumeServer implements the Volumes service.
type volumeServer struct {
	kubernetespb.UnimplementedVolumesServer
	service *VolumeService
}

// emptyResponse returns the results of a handler that has only an error.
func emptyResponse(err error) (*kubernetespb.Empty, error) {
	return &kubernetespb.Empty{}, control.Classify(err)
}

func (s volumeServer) Check(ctx context.Context, req *kubernetespb.Access) (*kubernetespb.Empty, error) {
	return emptyResponse(s.service.check(ctx, decodeAccess(req)))
}

func (s volumeServer) MakeDir(ctx context.Context, req *kubernetespb.Access) (*kubernetespb.Empty, error) {
	return emptyResponse(s.service.makeDir(ctx, decodeAccess(req)))
}

func (s volumeServer) Purge(ctx context.Context, req *kubernetespb.Access) (*kubernetespb.Empty, error) {
	return emptyResponse(s.service.purge(ctx, decodeAccess(req)))
}

func (s volumeServer) DeleteSnapshot(ctx context.Context, req *kubernetespb.Manifest) (*kubernetespb.Empty, error) {
	return emptyResponse(s.service.deleteSnapshot(ctx, decodeManifest(req)))
}

func (s volumeServer) Restore(ctx context.Context, req *kubernetespb.RestoreRequest) (*kubernetespb.Empty, error) {
	return emptyResponse(s.service.restore(ctx, decodeAccess(req.GetFrom()), decodeAccess(req.GetTo())))
}

func (s volumeServer) Tune(ctx context.Context, req *kubernetespb.TuneRequest) (*kubernetespb.Empty, error) {
	return emptyResponse(s.service.Tunings.Update(ctx, protoconv.Slice(req.GetUpdates(), decodeUpdate)))
}

func (s volumeServer) Snapshot(
	ctx context.Context, req *kubernetespb.SnapshotRequest,
) (*kubernetespb.SnapshotResponse, error) {
	refs, err := s.service.snapshot(ctx, protoconv.Slice(req.GetManifests(), decodeManifest))
	return &kubernetespb.SnapshotResponse{Refs: protoconv.Bytes(refs)}, control.Classify(err)
}

func (s volumeServer) MaxQuota(context.Context, *kubernetespb.Empty) (*kubernetespb.MaxQuotaResponse, error) {
	return &kubernetespb.MaxQuotaResponse{Bytes: int64(s.service.Node.Quota)}, nil
}
