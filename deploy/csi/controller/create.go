package controller

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	driver "github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/config"
)

// Parameters that the sidecars add with --extra-create-metadata.
const (
	kubePrefix         = "csi.storage.k8s.io/"
	kubeClaimName      = kubePrefix + "pvc/name"
	kubeClaimNamespace = kubePrefix + "pvc/namespace"
	kubeSnapshotName   = kubePrefix + "volumesnapshot/name"
	kubeGroupName      = kubePrefix + "volumegroupsnapshot/name"
)

// A pendingVolume describes a volume to create.
type pendingVolume struct {
	volumeRecord
	newDir   bool    // the volume gets its own directory
	copyFrom *source // the snapshot that fills the directory, if any
}

// CreateVolume implements [csi.ControllerServer].
func (s *Service) CreateVolume(ctx context.Context, req *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	if err := checkCreate(req); err != nil {
		return nil, err
	}
	id := driver.VolumeIDPrefix + digest(req.GetName())
	unlock, err := s.lock(id)
	if err != nil {
		return nil, err
	}
	defer unlock()
	request := digest(req.GetParameters(), req.GetVolumeContentSource().GetSnapshot().GetSnapshotId(),
		strconv.FormatBool(wantsWrites(req.GetVolumeCapabilities())))
	v, err := s.loadVolume(ctx, id)
	if isNotFound(err) {
		p := &pendingVolume{ID: id, Name: req.GetName(), Request: request}
		err = s.describe(ctx, p, req)
		if err == nil {
			err = s.provision(ctx, p)
		}
		v = p.volumeRecord
		if err == nil {
			err = s.save(ctx, id, v)
		}
	}
	if err != nil {
		return nil, err
	}
	if v.Request != request || !inRange(v.CapacityBytes, req.GetCapacityRange()) {
		return nil, status.Errorf(codes.AlreadyExists, "volume %s exists with other parameters", v.Name)
	}
	return &csi.CreateVolumeResponse{Volume: &csi.Volume{
		VolumeId: id, CapacityBytes: v.CapacityBytes, VolumeContext: v.Attributes,
		ContentSource: req.GetVolumeContentSource(), AccessibleTopology: v.accessibleTopology(),
	}}, nil
}

func checkCreate(req *csi.CreateVolumeRequest) error {
	switch {
	case req.GetName() == "" || strings.Contains(req.GetName(), "/"):
		return invalidf("the name is missing or contains a slash")
	case len(req.GetVolumeCapabilities()) == 0:
		return invalidf("volume_capabilities is missing")
	case req.GetParameters()[kubeClaimNamespace] == "":
		return invalidf("the claim's namespace is missing: run the provisioner with --extra-create-metadata")
	case req.GetVolumeContentSource().GetVolume() != nil:
		return invalidf("claims cannot be cloned: restore a VolumeSnapshot instead")
	case wantsWrites(req.GetVolumeCapabilities()) && !wantsWrites(req.GetVolumeCapabilities()[:1]):
		return invalidf("the kubelet uses only the first access mode, so no Pod could write: " +
			"request only ReadWriteMany, and set readOnly in the Pods that read")
	}
	return checkCapabilities(req.GetVolumeCapabilities())
}

// describe combines the class, the claim and the data source. It changes nothing but p.
func (s *Service) describe(ctx context.Context, p *pendingVolume, req *csi.CreateVolumeRequest) (err error) {
	dir := p.Name
	snapshot := req.GetVolumeContentSource().GetSnapshot()
	if snapshot != nil {
		// If the VolumeSnapshot is recreated while the claim is pending, the copy must start in a new directory.
		dir += "-" + digest(snapshot.GetSnapshotId())[:8]
	}
	if err := p.setClass(req.GetParameters(), dir); err != nil {
		return err
	}
	p.MountFlags = req.GetVolumeCapabilities()[0].GetMount().GetMountFlags()
	p.CapacityBytes, err = capacityOf(req.GetCapacityRange())
	if err != nil {
		return err
	}
	tuning, err := s.parseTuning(ctx, config.Tuning{QuotaBytes: p.CapacityBytes}, req.GetMutableParameters())
	if err != nil {
		return err
	}
	maps.Copy(p.Attributes, req.GetMutableParameters())
	if tuning.QuotaBytes > 0 {
		p.Attributes["quota"] = strconv.FormatInt(tuning.QuotaBytes, 10)
	}
	claim, err := s.Tenants.Claim(ctx, Ref{p.Namespace, req.GetParameters()[kubeClaimName]}, p.Name)
	if err != nil {
		return err
	}
	p.Secret = claim.Secret
	p.Topologies, err = selectTopologies(req.GetAccessibilityRequirements().GetRequisite(), claim.Restricted)
	if err != nil {
		return err
	}
	writes := wantsWrites(req.GetVolumeCapabilities())
	switch {
	case claim.Source != nil && (p.hasLocation() || snapshot != nil):
		return invalidf("the StorageClass or dataSource already selects the data: remove the claim's annotation")
	case claim.Source != nil:
		return p.setSource(claim.Source, writes)
	case snapshot == nil && !p.hasLocation():
		return invalidf("annotate the claim with shardwell.io/uri or shardwell.io/dataset")
	case writes && !p.newDir:
		return invalidf(`request ReadOnlyMany, or use a StorageClass with the parameters uri and writable: "true"`)
	case snapshot != nil:
		r, i, err := s.loadMember(ctx, snapshot.GetSnapshotId())
		if err != nil {
			return err
		}
		return p.setSnapshot(r.Members[i], writes)
	case !writes && p.newDir:
		return invalidf("this StorageClass creates empty volumes: request ReadWriteMany")
	}
	return nil
}

func (p *pendingVolume) hasLocation() bool {
	return cmp.Or(p.Attributes["uri"], p.Attributes["bucketName"], p.Attributes["prefix"]) != ""
}

// sharesSecret reports whether the volume has credentials that its namespace does not own.
func (p *pendingVolume) sharesSecret() bool {
	return p.Secret != (Ref{}) && p.Secret.Namespace != p.Namespace
}

// setClass applies the parameters of a StorageClass. If it creates directories, dir names this one.
func (p *pendingVolume) setClass(parameters map[string]string, dir string) (err error) {
	p.Namespace = parameters[kubeClaimNamespace]
	p.Attributes = make(map[string]string)
	for key, value := range parameters {
		switch {
		case strings.HasPrefix(key, kubePrefix):
		case key == "quota" || key == "cacheSize":
			return invalidf("a StorageClass cannot set %s: the claim's storage request is the quota", key)
		case key == "deleteObjects":
			p.DeleteObjects, err = strconv.ParseBool(value)
		case key == "writable":
			p.newDir, err = strconv.ParseBool(value)
			p.Attributes[key] = strconv.FormatBool(p.newDir)
		default:
			p.Attributes[key] = value
		}
		if err != nil {
			return invalidf("StorageClass parameter %q must be true or false", key)
		}
	}
	switch {
	case p.DeleteObjects && !p.newDir:
		return invalidf(`StorageClass parameter deleteObjects requires writable: "true"`)
	case p.newDir && !p.hasLocation():
		return invalidf("StorageClass parameter writable requires uri")
	case p.newDir:
		key := "uri"
		if p.Attributes[key] == "" {
			key = "prefix"
		}
		p.Attributes[key] = strings.TrimSuffix(p.Attributes[key], "/") + "/" + p.Namespace + "/" + dir + "/"
	}
	return nil
}

// setSource applies the attributes that a tenant chose.
func (p *pendingVolume) setSource(attributes map[string]string, writes bool) error {
	if p.sharesSecret() {
		return status.Error(codes.PermissionDenied,
			"a claim cannot select data in a StorageClass whose Secret is in another namespace")
	}
	attributes = maps.Clone(attributes)
	if writes {
		attributes["writable"] = "true"
	}
	for key, value := range attributes {
		if fixed, ok := p.Attributes[key]; ok && fixed != value {
			return invalidf("the claim needs %s=%s, but the StorageClass sets %s", key, value, fixed)
		}
		p.Attributes[key] = value
	}
	return nil
}

// setSnapshot prepares a restore. The snapshot grants no access: the new volume's credentials read it.
func (p *pendingVolume) setSnapshot(m member, writes bool) error {
	if p.sharesSecret() && p.Secret != m.Secret {
		return status.Error(codes.PermissionDenied,
			"the Secret of this StorageClass restores only the snapshots that it created")
	}
	from := p.at(m.URI)
	from.Endpoint = m.Endpoint
	from.Attributes["snapshot"] = m.Manifest
	if writes {
		p.copyFrom = &from
		return nil
	}
	for _, key := range []string{"endpoint", "region"} { // a Dataset may have supplied them
		if value := cmp.Or(from.Attributes[key], m.Attributes[key]); value != "" {
			from.Attributes[key] = value
		}
	}
	p.source = from
	p.newDir = false
	p.DeleteObjects = false
	return nil
}

// provision authorizes p and prepares its directory.
func (s *Service) provision(ctx context.Context, p *pendingVolume) error {
	access, err := s.authorize(ctx, p.source)
	if errors.Is(err, driver.ErrPodIdentity) && !p.DeleteObjects && p.copyFrom == nil {
		return nil // the node driver authorizes each Pod
	}
	if err != nil {
		return err
	}
	p.URI = access.URI
	p.Endpoint = access.Endpoint()
	if err := s.Nodes.Check(ctx, access); err != nil {
		return err
	}
	switch {
	case p.copyFrom != nil:
		var from kubernetes.Access
		from, err = s.authorize(ctx, *p.copyFrom)
		if err == nil {
			err = s.Nodes.Restore(ctx, from, access)
		}
	case p.newDir:
		err = s.Nodes.MakeDir(ctx, access)
	}
	return err
}
