package controller

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	driver "github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/config"
)

// snapshotOptions holds the parameters of a request to create snapshots.
type snapshotOptions struct {
	location         string
	allowUnversioned bool
	objectName       string // of the VolumeSnapshot or VolumeGroupSnapshot, if known
}

func parseSnapshotOptions(parameters map[string]string) (o snapshotOptions, err error) {
	for key, value := range parameters {
		switch key {
		case "location":
			o.location = value
		case "allowUnversioned":
			o.allowUnversioned, err = strconv.ParseBool(value)
			if err != nil {
				return o, invalidf("snapshot class parameter %q must be true or false", key)
			}
		case kubeSnapshotName, kubeGroupName:
			o.objectName = value
			if strings.Contains(value, "/") {
				return o, invalidf("parameter %q contains a slash", key)
			}
		default:
			if !strings.HasPrefix(key, kubePrefix) {
				return o, invalidf("unknown snapshot class parameter %q: use location or allowUnversioned", key)
			}
		}
	}
	return o, nil
}

// CreateSnapshot implements [csi.ControllerServer].
func (s *Service) CreateSnapshot(
	ctx context.Context, req *csi.CreateSnapshotRequest,
) (*csi.CreateSnapshotResponse, error) {
	r, err := s.createSnapshots(ctx, snapshotRecord{Name: req.GetName()}, []string{req.GetSourceVolumeId()},
		req.GetParameters())
	if err != nil {
		return nil, err
	}
	return &csi.CreateSnapshotResponse{Snapshot: r.snapshot(0)}, nil
}

// GetSnapshot implements [csi.ControllerServer].
func (s *Service) GetSnapshot(ctx context.Context, req *csi.GetSnapshotRequest) (*csi.GetSnapshotResponse, error) {
	r, i, err := s.loadMember(ctx, req.GetSnapshotId())
	if err != nil {
		return nil, err
	}
	return &csi.GetSnapshotResponse{Snapshot: r.snapshot(i)}, nil
}

// DeleteSnapshot implements [csi.ControllerServer]. It deletes only the manifest.
func (s *Service) DeleteSnapshot(
	ctx context.Context, req *csi.DeleteSnapshotRequest,
) (*csi.DeleteSnapshotResponse, error) {
	r, _, err := s.loadMember(ctx, req.GetSnapshotId())
	switch {
	case isNotFound(err):
		err = nil
	case err != nil:
	case r.Group:
		err = invalidf("the snapshot belongs to a group: delete the VolumeGroupSnapshot")
	default:
		err = s.deleteSnapshots(ctx, r)
	}
	return &csi.DeleteSnapshotResponse{}, err
}

func (r snapshotRecord) memberID(i int) string { return fmt.Sprintf("%s.%d", r.ID, i) }

func (r snapshotRecord) volumeIDs() (ids []string) {
	for _, m := range r.Members {
		ids = append(ids, m.VolumeID)
	}
	return ids
}

// snapshot describes member i. It omits the size, which would become the minimum cache quota of a restored claim.
func (r snapshotRecord) snapshot(i int) *csi.Snapshot {
	s := &csi.Snapshot{SnapshotId: r.memberID(i), SourceVolumeId: r.Members[i].VolumeID,
		CreationTime: timestamppb.New(r.Created), ReadyToUse: true}
	if r.Group {
		s.GroupSnapshotId = r.ID
	}
	return s
}

// loadMember returns the record of a snapshot and the snapshot's index in it.
func (s *Service) loadMember(ctx context.Context, id string) (snapshotRecord, int, error) {
	recordID, _, _ := strings.Cut(id, ".")
	r, err := load[snapshotRecord](ctx, s.Store, snapshotIDPrefix, recordID)
	if err != nil {
		return r, 0, err
	}
	for i := range r.Members {
		if r.memberID(i) == id {
			return r, i, nil
		}
	}
	return r, 0, status.Errorf(codes.NotFound, "%s does not exist", id)
}

// createSnapshots completes and saves r, which has only Name and Group, unless it exists.
func (s *Service) createSnapshots(
	ctx context.Context, r snapshotRecord, volumeIDs []string, parameters map[string]string,
) (snapshotRecord, error) {
	if r.Name == "" {
		return r, invalidf("the name is missing")
	}
	opts, err := parseSnapshotOptions(parameters)
	if err != nil {
		return r, err
	}
	r.ID = snapshotIDPrefix + digest(r.Name)
	volumeIDs = slices.Compact(slices.Sorted(slices.Values(volumeIDs)))
	unlock, err := s.lock(r.ID)
	if err != nil {
		return r, err
	}
	defer unlock()
	if existing, err := load[snapshotRecord](ctx, s.Store, snapshotIDPrefix, r.ID); !isNotFound(err) {
		if err == nil && (existing.Group != r.Group || !slices.Equal(existing.volumeIDs(), volumeIDs)) {
			err = status.Errorf(codes.AlreadyExists, "snapshot %s exists with other volumes", r.Name)
		}
		return existing, err
	}
	manifests := make([]kubernetes.Manifest, len(volumeIDs))
	for i, id := range volumeIDs {
		v, err := s.loadVolume(ctx, id)
		if err != nil {
			return r, err
		}
		uri, err := opts.manifestURI(v.source, r.memberID(i))
		if err != nil {
			return r, err
		}
		manifests[i], err = s.authorizeManifest(ctx, v.source, uri)
		if err != nil {
			return r, err
		}
		manifests[i].AllowUnversioned = opts.allowUnversioned
		r.Members = append(r.Members, member{source: v.source, VolumeID: id})
	}
	refs, err := s.Nodes.Snapshot(ctx, manifests)
	if err != nil {
		return r, err
	}
	for i, ref := range refs {
		r.Members[i].Manifest = ref
	}
	r.Created = time.Now()
	return r, s.save(ctx, r.ID, r)
}

// manifestURI returns LOCATION/NAMESPACE/NAME.ID. The name identifies the manifest to a tenant, who
// cannot read the ID from the cluster-scoped VolumeSnapshotContent.
func (o snapshotOptions) manifestURI(src source, id string) (config.URI, error) {
	if src.URI == "" {
		return config.URI{}, driver.ErrPodIdentity
	}
	if u, _ := config.ParseURI(src.URI); u.Cloud != "" {
		return config.URI{}, invalidf("%s:// volumes have no VolumeSnapshots, which need the version IDs of S3: "+
			"use `shardwell snapshot create` and the volume attribute snapshot", u.Cloud)
	}
	if o.objectName != "" {
		id = o.objectName + "." + id
	}
	location := o.location
	if rest, ok := strings.CutPrefix(src.URI, "s3://"); ok && location == "" {
		bucket, _, _ := strings.Cut(rest, "/")
		location = "s3://" + bucket + "/" + tree.SnapshotDir
	}
	if !strings.HasPrefix(location, "s3://") {
		return config.URI{}, invalidf("set the snapshot class parameter location to s3://BUCKET/PREFIX")
	}
	u, err := config.ParseURI(location)
	u.Prefix = path.Join(u.Prefix, src.Namespace, id)
	return u, err
}

// authorizeManifest checks that the namespace of src may read it and write a manifest to uri.
func (s *Service) authorizeManifest(
	ctx context.Context, src source, uri config.URI,
) (m kubernetes.Manifest, err error) {
	m.Bucket, m.Key = uri.Bucket, uri.Prefix
	m.Volume, err = s.authorize(ctx, src)
	if err != nil {
		return m, err
	}
	if m.Volume.Options["snapshot"] != "" {
		return m, invalidf("the volume is already a read-only snapshot")
	}
	if !m.Volume.Credentials.Given() { // otherwise the origin decides
		dir := config.URI{Bucket: uri.Bucket, Prefix: path.Dir(uri.Prefix)}
		_, err = driver.Admit(s.Policy, src.Namespace, map[string]string{"uri": dir.String(), "writable": "true"}, nil)
	}
	return m, err
}

func (s *Service) deleteSnapshots(ctx context.Context, r snapshotRecord) error {
	volumes, err := loadAll[volumeRecord](ctx, s.Store, driver.VolumeIDPrefix)
	if err != nil {
		return err
	}
	for _, v := range volumes {
		if slices.ContainsFunc(r.Members, func(m member) bool { return m.Manifest == v.Attributes["snapshot"] }) {
			return preconditionf("volume %s (%s) reads this snapshot: delete its claim first", v.Name, v.ID)
		}
	}
	for _, m := range r.Members {
		ref, err := config.ParseSnapshot(m.Manifest)
		if err != nil {
			return err
		}
		manifest, err := s.authorizeManifest(ctx, m.source, ref.URI)
		if errors.Is(err, ErrNotFound) { // failing would block the deletion of the namespace
			s.Logger.Warn("keeping the manifest of a deleted snapshot", "manifest", m.Manifest, "error", err)
			continue
		}
		if err == nil {
			err = s.Nodes.DeleteSnapshot(ctx, manifest)
		}
		if err != nil {
			return err
		}
	}
	return storeError(r.ID, s.Store.Delete(ctx, r.ID))
}
