package controller

import (
	"cmp"
	"context"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/base/backoff"
	driver "github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/config"
)

// resyncInterval is how often the settings of modified volumes are resent to the nodes. The settings are lost if every
// node is replaced, for example when a node pool scales up from zero.
const resyncInterval = time.Minute

// ControllerModifyVolume implements [csi.ControllerServer]. Absent parameters keep their values.
func (s *Service) ControllerModifyVolume(
	ctx context.Context, req *csi.ControllerModifyVolumeRequest,
) (*csi.ControllerModifyVolumeResponse, error) {
	return &csi.ControllerModifyVolumeResponse{}, s.update(ctx, req.GetVolumeId(), func(v *volumeRecord) error {
		t, err := s.parseTuning(ctx, v.Tuning, req.GetMutableParameters())
		if err != nil {
			return err
		}
		return s.tune(ctx, v, t)
	})
}

// ControllerExpandVolume implements [csi.ControllerServer]. It sets the quota to the new capacity.
func (s *Service) ControllerExpandVolume(
	ctx context.Context, req *csi.ControllerExpandVolumeRequest,
) (*csi.ControllerExpandVolumeResponse, error) {
	capacity, err := capacityOf(req.GetCapacityRange())
	if capacity == 0 {
		return nil, cmp.Or(err, invalidf("capacity_range is missing"))
	}
	err = s.update(ctx, req.GetVolumeId(), func(v *volumeRecord) error {
		if capacity <= v.CapacityBytes {
			capacity = v.CapacityBytes
			return nil
		}
		if err := s.checkQuota(ctx, capacity, codes.OutOfRange); err != nil {
			return err
		}
		t := v.Tuning
		t.QuotaBytes, v.CapacityBytes = capacity, capacity
		return s.tune(ctx, v, t)
	})
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: capacity}, err
}

// update saves the changes that f makes to a volume, unless f fails.
func (s *Service) update(ctx context.Context, id string, f func(*volumeRecord) error) error {
	unlock, err := s.lock(id)
	if err != nil {
		return err
	}
	defer unlock()
	v, err := s.loadVolume(ctx, id)
	if err == nil {
		err = f(&v)
	}
	if err != nil {
		return err
	}
	return s.save(ctx, id, v)
}

// tune sets the settings of v and sends them to the nodes. The new version is at least the current time, so it also
// supersedes an earlier update that reached the nodes but was not saved in the record.
func (s *Service) tune(ctx context.Context, v *volumeRecord, t config.Tuning) error {
	v.Tuning = t
	v.Version = max(v.Version+1, time.Now().UnixNano())
	err := s.Nodes.Tune(ctx, []kubernetes.Update{{Volume: v.ID, Version: v.Version, Tuning: t}})
	return err
}

// parseTuning applies the parameters of a VolumeAttributesClass to t.
func (s *Service) parseTuning(
	ctx context.Context, t config.Tuning, parameters map[string]string,
) (config.Tuning, error) {
	for key := range parameters {
		if key != "cachePolicy" && key != "prefetch" && key != "quota" {
			return t, invalidf("a VolumeAttributesClass cannot set %q: use cachePolicy, prefetch or quota", key)
		}
	}
	parsed, err := config.Default().WithAttributes(parameters)
	if err != nil {
		return t, err
	}
	if _, ok := parameters["quota"]; ok && parsed.Quota == 0 {
		return t, invalidf("the quota in a VolumeAttributesClass must be positive")
	}
	t.CachePolicy = cmp.Or(parameters["cachePolicy"], t.CachePolicy)
	t.Prefetch = cmp.Or(parameters["prefetch"], t.Prefetch)
	t.QuotaBytes = cmp.Or(int64(parsed.Quota), t.QuotaBytes)
	return t, s.checkQuota(ctx, t.QuotaBytes, codes.InvalidArgument)
}

// checkQuota fails with the given code if quota exceeds the administrator's limit.
func (s *Service) checkQuota(ctx context.Context, quota int64, code codes.Code) error {
	limit, err := s.Nodes.MaxQuota(ctx)
	if err == nil && limit > 0 && quota > limit {
		err = status.Errorf(code, "a volume may cache at most %v: request less, or raise the chart value config.quota",
			config.Bytes(limit))
	}
	return err
}

// capacityOf chooses a capacity in r. Zero means that r has no bounds.
func capacityOf(r *csi.CapacityRange) (int64, error) {
	capacity := cmp.Or(r.GetRequiredBytes(), r.GetLimitBytes())
	if capacity < 0 || !inRange(capacity, r) {
		return 0, invalidf("capacity_range is negative or empty")
	}
	return capacity, nil
}

func inRange(capacity int64, r *csi.CapacityRange) bool {
	return capacity >= r.GetRequiredBytes() && (r.GetLimitBytes() == 0 || capacity <= r.GetLimitBytes())
}

// Run sends the cache settings of all modified or expanded volumes to the nodes once a minute, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	for {
		if err := s.resync(ctx); err != nil && ctx.Err() == nil {
			s.Logger.Warn("cannot send volume settings to the nodes; will retry", "error", err)
		}
		if backoff.Sleep(ctx, resyncInterval) != nil {
			return
		}
	}
}

func (s *Service) resync(ctx context.Context) error {
	volumes, err := loadAll[volumeRecord](ctx, s.Store, driver.VolumeIDPrefix)
	var updates []kubernetes.Update
	for _, v := range volumes {
		if v.Version != 0 {
			updates = append(updates, kubernetes.Update{Volume: v.ID, Version: v.Version, Tuning: v.Tuning})
		}
	}
	if err == nil && len(updates) > 0 {
		err = s.Nodes.Tune(ctx, updates)
	}
	return err
}
