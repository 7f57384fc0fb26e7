package csi

import (
	"context"
	"maps"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
)

// attrDataset names a Dataset in the Pod's namespace, which supplies the source.
const attrDataset = "dataset"

// Datasets reads Dataset resources from the API server.
type Datasets interface {
	Dataset(ctx context.Context, namespace, name string) (*v1alpha1.Dataset, error)
}

// resolvePublish validates and authorizes a request with parsePublish. It first replaces the "dataset" attribute with
// the attributes of that Dataset, so a Dataset grants no access that the volume could not request itself.
func (d *Driver) resolvePublish(
	ctx context.Context, req *csi.NodePublishVolumeRequest, target string,
) (volumeSpec, error) {
	name, ok := req.GetVolumeContext()[attrDataset]
	if !ok {
		return parsePublish(req, target, d.policy())
	}
	// A published volume keeps working without its Dataset or the API server.
	dataset := d.volumes.datasetOf(keyOf(req.GetVolumeId(), target))
	if dataset == nil {
		var err error
		dataset, err = d.lookupDataset(ctx, name, req)
		if err != nil {
			return volumeSpec{}, err
		}
	}
	resolved := proto.CloneOf(req)
	delete(resolved.VolumeContext, attrDataset)
	maps.Copy(resolved.VolumeContext, dataset)
	spec, err := parsePublish(resolved, target, d.policy())
	spec.dataset = dataset
	spec.fingerprint = fingerprint(req)
	return spec, err
}

// lookupDataset returns the attributes that the named Dataset adds to req.
func (d *Driver) lookupDataset(
	ctx context.Context, name string, req *csi.NodePublishVolumeRequest,
) (map[string]string, error) {
	given := req.GetVolumeContext()
	for _, key := range []string{attrURI, attrBucket, attrPrefix, "endpoint", "region", "requesterPays"} {
		if _, ok := given[key]; ok {
			return nil, invalidf("volume attribute %q excludes %q, which the Dataset supplies", attrDataset, key)
		}
	}
	switch {
	case len(validation.IsDNS1123Subdomain(name)) > 0:
		return nil, invalidf("volume attribute %q must be the name of a Dataset in the Pod's namespace", attrDataset)
	case given[kubeNamespace] == "":
		return nil, invalidf("volume attribute %q requires podInfoOnMount: true in the CSIDriver object", attrDataset)
	case d.cfg.Datasets == nil:
		return nil, errorf(codes.FailedPrecondition,
			"the driver cannot read Datasets: set the chart value controller.enabled")
	}
	ds, err := d.cfg.Datasets.Dataset(ctx, given[kubeNamespace], name)
	if apierrors.IsNotFound(err) {
		return nil, errorf(codes.NotFound, "Dataset %q does not exist in namespace %q", name, given[kubeNamespace])
	} else if err != nil {
		return nil, errorf(codes.Unavailable, "get Dataset %q: %v", name, err)
	}
	attributes := ds.Spec.VolumeAttributes()
	switch secret := ds.Spec.Credentials.SecretName; {
	case given[attrAuth] != "" || given[attrRole] != "" || hasSecret(req.GetSecrets()):
		// The volume chooses its credentials.
		delete(attributes, attrAuth)
		delete(attributes, attrRole)
	case secret != "": // the driver cannot read Secrets
		return nil, invalidf("Dataset %q uses a Secret: add nodePublishSecretRef: {name: %s} to the volume", name,
			secret)
	}
	return attributes, nil
}

// datasetOf returns the attributes that a published volume took from its Dataset, or nil.
func (v *volumes) datasetOf(key string) map[string]string {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, s := range v.shared {
		if p, ok := s.Volumes[key]; ok {
			return p.Dataset
		}
	}
	return nil
}
