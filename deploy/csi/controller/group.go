package controller

import (
	"context"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// maxGroupVolumes bounds the size of a record and the manifests that a node holds open.
const maxGroupVolumes = 100

// GroupControllerGetCapabilities implements [csi.GroupControllerServer].
func (s *Service) GroupControllerGetCapabilities(
	context.Context, *csi.GroupControllerGetCapabilitiesRequest,
) (*csi.GroupControllerGetCapabilitiesResponse, error) {
	return &csi.GroupControllerGetCapabilitiesResponse{Capabilities: []*csi.GroupControllerServiceCapability{{
		Type: &csi.GroupControllerServiceCapability_Rpc{Rpc: &csi.GroupControllerServiceCapability_RPC{
			Type: csi.GroupControllerServiceCapability_RPC_CREATE_DELETE_GET_VOLUME_GROUP_SNAPSHOT,
		}},
	}}}, nil
}

// CreateVolumeGroupSnapshot implements [csi.GroupControllerServer].
func (s *Service) CreateVolumeGroupSnapshot(
	ctx context.Context, req *csi.CreateVolumeGroupSnapshotRequest,
) (*csi.CreateVolumeGroupSnapshotResponse, error) {
	if n := len(req.GetSourceVolumeIds()); n == 0 || n > maxGroupVolumes {
		return nil, invalidf("a group must have 1 to %d volumes, not %d", maxGroupVolumes, n)
	}
	r, err := s.createSnapshots(ctx, snapshotRecord{Name: req.GetName(), Group: true}, req.GetSourceVolumeIds(),
		req.GetParameters())
	if err != nil {
		return nil, err
	}
	return &csi.CreateVolumeGroupSnapshotResponse{GroupSnapshot: r.group()}, nil
}

// GetVolumeGroupSnapshot implements [csi.GroupControllerServer].
func (s *Service) GetVolumeGroupSnapshot(
	ctx context.Context, req *csi.GetVolumeGroupSnapshotRequest,
) (*csi.GetVolumeGroupSnapshotResponse, error) {
	r, err := s.loadGroup(ctx, req.GetGroupSnapshotId(), req.GetSnapshotIds())
	if err != nil {
		return nil, err
	}
	return &csi.GetVolumeGroupSnapshotResponse{GroupSnapshot: r.group()}, nil
}

// DeleteVolumeGroupSnapshot implements [csi.GroupControllerServer].
func (s *Service) DeleteVolumeGroupSnapshot(
	ctx context.Context, req *csi.DeleteVolumeGroupSnapshotRequest,
) (*csi.DeleteVolumeGroupSnapshotResponse, error) {
	r, err := s.loadGroup(ctx, req.GetGroupSnapshotId(), req.GetSnapshotIds())
	if isNotFound(err) {
		return &csi.DeleteVolumeGroupSnapshotResponse{}, nil
	}
	if err != nil {
		return nil, err
	}
	return &csi.DeleteVolumeGroupSnapshotResponse{}, s.deleteSnapshots(ctx, r)
}

// loadGroup returns a group, which must contain the given snapshots.
func (s *Service) loadGroup(ctx context.Context, id string, snapshotIDs []string) (snapshotRecord, error) {
	r, err := load[snapshotRecord](ctx, s.Store, snapshotIDPrefix, id)
	if err != nil {
		return r, err
	}
	if !r.Group {
		return r, status.Errorf(codes.NotFound, "%s is not a group", id)
	}
	members := r.group().GetSnapshots()
	for _, want := range snapshotIDs {
		if !slices.ContainsFunc(members, func(m *csi.Snapshot) bool { return m.GetSnapshotId() == want }) {
			return r, invalidf("snapshot %s is not in group %s", want, id)
		}
	}
	return r, nil
}

func (r snapshotRecord) group() *csi.VolumeGroupSnapshot {
	g := &csi.VolumeGroupSnapshot{GroupSnapshotId: r.ID, CreationTime: timestamppb.New(r.Created), ReadyToUse: true}
	for i := range r.Members {
		g.Snapshots = append(g.Snapshots, r.snapshot(i))
	}
	return g
}
