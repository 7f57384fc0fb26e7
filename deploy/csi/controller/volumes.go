package controller

import (
	"context"
	"errors"
	"slices"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	driver "github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
)

// DeleteVolume implements [csi.ControllerServer]. It deletes the volume's objects only if CreateVolume created the
// directory and the StorageClass set deleteObjects.
func (s *Service) DeleteVolume(ctx context.Context, req *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	unlock, err := s.lock(req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	defer unlock()
	v, err := s.loadVolume(ctx, req.GetVolumeId())
	if isNotFound(err) {
		return &csi.DeleteVolumeResponse{}, nil
	}
	if err == nil && v.DeleteObjects {
		err = s.purge(ctx, v)
	}
	if err == nil && v.Version != 0 {
		err = s.tune(ctx, &v, config.Tuning{})
	}
	if err != nil {
		return nil, err
	}
	return &csi.DeleteVolumeResponse{}, storeError(v.ID, s.Store.Delete(ctx, v.ID))
}

func (s *Service) purge(ctx context.Context, v volumeRecord) error {
	snapshots, err := loadAll[snapshotRecord](ctx, s.Store, snapshotIDPrefix)
	if err != nil {
		return err
	}
	for _, r := range snapshots {
		if slices.Contains(r.volumeIDs(), v.ID) {
			return preconditionf("snapshot %s needs the volume's objects: delete it first", r.ID)
		}
	}
	access, err := s.authorize(ctx, v.source)
	if err == nil {
		err = s.Nodes.Purge(ctx, access)
	}
	return err
}

// ValidateVolumeCapabilities implements [csi.ControllerServer].
func (s *Service) ValidateVolumeCapabilities(
	ctx context.Context, req *csi.ValidateVolumeCapabilitiesRequest,
) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	capabilities := req.GetVolumeCapabilities()
	if len(capabilities) == 0 {
		return nil, invalidf("volume_capabilities is missing")
	}
	v, err := s.loadVolume(ctx, req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	if err := checkCapabilities(capabilities); err != nil {
		return &csi.ValidateVolumeCapabilitiesResponse{Message: err.Error()}, nil
	}
	if wantsWrites(capabilities) && v.Attributes["writable"] != "true" {
		return &csi.ValidateVolumeCapabilitiesResponse{Message: "the volume is read-only"}, nil
	}
	return &csi.ValidateVolumeCapabilitiesResponse{
		Confirmed: &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: capabilities},
	}, nil
}

func checkCapabilities(capabilities []*csi.VolumeCapability) error {
	for _, c := range capabilities {
		if err := driver.CheckCapability(c); err != nil {
			return err
		}
	}
	return nil
}

func wantsWrites(capabilities []*csi.VolumeCapability) bool {
	return slices.ContainsFunc(capabilities, func(c *csi.VolumeCapability) bool {
		mode := c.GetAccessMode().GetMode()
		return mode != csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY &&
			mode != csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY
	})
}

// ControllerGetVolumeHealth implements [csi.ControllerServer]. It checks the origin with the
// volume's credentials. The node driver reports the health of mounts.
func (s *Service) ControllerGetVolumeHealth(
	ctx context.Context, req *csi.ControllerGetVolumeHealthRequest,
) (*csi.ControllerGetVolumeHealthResponse, error) {
	v, err := s.loadVolume(ctx, req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	access, err := s.authorize(ctx, v.source)
	if err == nil {
		err = s.Nodes.Check(ctx, access)
	}
	resp := &csi.ControllerGetVolumeHealthResponse{VolumeHealth: &csi.VolumeHealth{VolumeId: v.ID}}
	cause := status.Convert(driver.ToStatus(err))
	entry := &csi.VolumeHealth_VolumeHealthEntry{
		Status:  csi.VolumeHealthErrorType_INACCESSIBLE,
		Message: cause.Message(),
	}
	switch code := cause.Code(); {
	case err == nil || errors.Is(err, driver.ErrPodIdentity):
		return resp, nil
	case errors.Is(err, ErrNotFound) || code == codes.PermissionDenied || code == codes.Unauthenticated:
		entry.Reason = "AccessDenied"
	case code == codes.InvalidArgument || code == codes.FailedPrecondition:
		entry.Reason = "InvalidConfiguration"
	case code == codes.NotFound:
		entry.Status = csi.VolumeHealthErrorType_DATA_LOSS
		entry.Reason = "DataNotFound"
	case code == codes.Unavailable && !errors.Is(err, control.ErrNoNode):
		entry.Status = csi.VolumeHealthErrorType_DEGRADED
		entry.Reason = "OriginUnavailable"
	default:
		return nil, err // the health is unknown
	}
	resp.VolumeHealth.HealthStatuses = append(resp.VolumeHealth.HealthStatuses, entry)
	return resp, nil
}
