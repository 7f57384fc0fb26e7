package csi

import (
	"context"
	"maps"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// nodeService implements the CSI Node service.
type nodeService struct {
	csi.UnimplementedNodeServer
	driver *Driver
}

// NodeGetInfo returns the node's ID, volume limit and topology. It reads the Node's labels on every call, because the
// kubelet refuses a topology that differs from those labels. If the call fails, the driver registers again.
func (s *nodeService) NodeGetInfo(ctx context.Context, _ *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	cfg := &s.driver.cfg
	topology := Topology()
	if cfg.Labels != nil {
		labels, err := cfg.Labels(ctx)
		if err != nil {
			return nil, transient(err)
		}
		maps.Copy(topology.Segments, labels)
	}
	return &csi.NodeGetInfoResponse{
		NodeId: cfg.NodeID, MaxVolumesPerNode: int64(cfg.MaxVolumes), AccessibleTopology: topology,
	}, nil
}

func (s *nodeService) NodeGetCapabilities(
	context.Context, *csi.NodeGetCapabilitiesRequest,
) (*csi.NodeGetCapabilitiesResponse, error) {
	var out csi.NodeGetCapabilitiesResponse
	for _, t := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_GET_VOLUME_HEALTH,
		csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
		csi.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP,
	} {
		out.Capabilities = append(out.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: t}},
		})
	}
	return &out, nil
}

func (s *nodeService) NodePublishVolume(
	ctx context.Context, req *csi.NodePublishVolumeRequest,
) (*csi.NodePublishVolumeResponse, error) {
	if err := checkVolumeID(req.GetVolumeId()); err != nil {
		return nil, ToStatus(err)
	}
	target, err := s.driver.target(req.GetTargetPath())
	if err != nil {
		return nil, ToStatus(err)
	}
	key := keyOf(req.GetVolumeId(), target)
	if s.driver.policyInvalid.Load() && s.driver.volumes.find(key) == nil {
		return nil, errPolicyInvalid
	}
	spec, err := s.driver.resolvePublish(ctx, req, target)
	switch {
	case err != nil && s.driver.volumes.find(key) != nil:
		// The Secret or the policy changed.
		return nil, transient(err)
	case err != nil:
		return nil, ToStatus(err)
	}
	if err := s.driver.volumes.publish(ctx, spec); err != nil {
		return nil, err
	}
	return &csi.NodePublishVolumeResponse{}, nil
}

func (s *nodeService) NodeUnpublishVolume(
	ctx context.Context, req *csi.NodeUnpublishVolumeRequest,
) (*csi.NodeUnpublishVolumeResponse, error) {
	if err := checkVolumeID(req.GetVolumeId()); err != nil {
		return nil, ToStatus(err)
	}
	target, err := s.driver.target(req.GetTargetPath())
	if err != nil {
		return nil, ToStatus(err)
	}
	key := keyOf(req.GetVolumeId(), target)
	if shared := s.driver.volumes.find(key); shared != nil {
		volume := s.driver.volumes.publishedOf(shared)[key]
		defer s.driver.reporter().checkAfterUnpublish(ctx, shared, volume)
	}
	if err := s.driver.volumes.unpublish(ctx, req.GetVolumeId(), target); err != nil {
		return nil, err
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}

// NodeGetVolumeStats reports the listed size of the dataset as capacity and the locally cached
// bytes as used. It reports all capacity as available, so that a fully cached dataset does not
// trigger disk space alerts.
func (s *nodeService) NodeGetVolumeStats(
	ctx context.Context, req *csi.NodeGetVolumeStatsRequest,
) (*csi.NodeGetVolumeStatsResponse, error) {
	if err := checkVolumeID(req.GetVolumeId()); err != nil {
		return nil, ToStatus(err)
	}
	if req.GetVolumePath() == "" {
		return nil, status.Error(codes.InvalidArgument, "volume_path is missing")
	}
	v := s.driver.volumes
	shared := (*sharedMount)(nil)
	if target, err := s.driver.target(req.GetVolumePath()); err == nil {
		shared = v.find(keyOf(req.GetVolumeId(), target))
	}
	if shared == nil {
		return nil, status.Errorf(codes.NotFound, "volume %s is not published at %s", req.GetVolumeId(),
			req.GetVolumePath())
	}
	u, err := v.daemon.Usage(ctx, shared.dir)
	if err != nil {
		return nil, transient(err)
	}
	return &csi.NodeGetVolumeStatsResponse{
		Usage: []*csi.VolumeUsage{
			{Unit: csi.VolumeUsage_BYTES, Total: u.Bytes, Used: u.LocalBytes, Available: u.Bytes},
			{Unit: csi.VolumeUsage_INODES, Total: u.Objects, Used: u.Objects, Available: u.Objects},
		},
	}, nil
}

// NodeGetVolumeHealth reports a close that is blocked by a failing upload, a dead mount or an unreachable daemon.
func (s *nodeService) NodeGetVolumeHealth(
	ctx context.Context, req *csi.NodeGetVolumeHealthRequest,
) (*csi.NodeGetVolumeHealthResponse, error) {
	if err := checkVolumeID(req.GetVolumeId()); err != nil {
		return nil, ToStatus(err)
	}
	v := s.driver.volumes
	shared := v.findID(req.GetVolumeId())
	if path := req.GetVolumePublishPath(); path != "" {
		shared = nil
		if target, err := s.driver.target(path); err == nil {
			shared = v.find(keyOf(req.GetVolumeId(), target))
		}
	}
	if shared == nil {
		return nil, status.Errorf(codes.NotFound, "volume %s is not published here", req.GetVolumeId())
	}
	health := &csi.VolumeHealth{VolumeId: req.GetVolumeId()}
	waits, daemonErr := v.daemon.Waits(ctx)
	for _, p := range problems(!v.served(shared), waits.GetByDir()[shared.dir], daemonErr) {
		health.HealthStatuses = append(health.HealthStatuses, &csi.VolumeHealth_VolumeHealthEntry{
			Status: p.status, Reason: p.reason, Message: p.message,
		})
	}
	return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, nil
}

// target validates a target path and returns its path in the mount table.
func (d *Driver) target(path string) (string, error) {
	target, err := targetPath(path, d.cfg.KubeletDir, d.volumes.root)
	if err == nil && (target == d.volumes.dir || strings.HasPrefix(target, d.volumes.dir+"/")) {
		err = invalidf("target_path %q is inside the driver's state directory", path)
	}
	return target, err
}
