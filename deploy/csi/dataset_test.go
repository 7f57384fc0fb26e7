package csi

import (
	"context"
	"strings"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/internal/tenant"
)

type fakeDatasets map[string]v1alpha1.DatasetSpec

func (f fakeDatasets) Dataset(_ context.Context, namespace, name string) (*v1alpha1.Dataset, error) {
	spec, ok := f[namespace+"/"+name]
	if !ok {
		return nil, apierrors.NewNotFound(schema.GroupResource{}, name)
	}
	return &v1alpha1.Dataset{Spec: spec}, nil
}

var testDatasets = fakeDatasets{
	"team/public":   {Source: v1alpha1.Source{URI: "s3://public/x"}},
	"team/private":  {Source: v1alpha1.Source{URI: "s3://private/"}},
	"team/internal": {Source: v1alpha1.Source{URI: "s3://public/", Endpoint: "http://10.0.0.1"}},
	"team/cosi":     {Credentials: v1alpha1.Credentials{SecretName: "keys"}},
	"other/theirs":  {Source: v1alpha1.Source{URI: "s3://public/"}},
}

func TestDatasetVolumeErrors(t *testing.T) {
	s, _ := fakeDriver(t, newFake(), tenant.Policy{NodeIdentity: []string{"team=s3://public/"}})
	s.driver.cfg.Datasets = testDatasets
	for want, attributes := range map[string]map[string]string{
		"may not read s3://private/":         {"dataset": "private"},
		"may not write to s3://public/x/":    {"dataset": "public", "writable": "true"},
		"cannot be used at endpoint":         {"dataset": "internal"},
		"nodePublishSecretRef: {name: keys}": {"dataset": "cosi"},
		`does not exist in namespace "team"`: {"dataset": "theirs"},
		"must be the name of a Dataset":      {"dataset": "../other/theirs"},
		`excludes "prefix"`:                  {"dataset": "public", "prefix": "y"},
	} {
		req := inline("a", s.at("a"), attributes)
		req.Readonly = false
		if _, err := s.NodePublishVolume(t.Context(), req); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: error = %v, want %q", attributes, err, want)
		}
	}
}

func TestVolumeOutlivesItsDataset(t *testing.T) {
	f := newFake()
	s, _ := fakeDriver(t, f, cosiPolicy)
	s.driver.cfg.Datasets = testDatasets
	req := inline("a", s.at("a"), map[string]string{"dataset": "cosi"})
	req.Secrets = cosiSecret("path")
	s.mustPublish(t, req)

	restarted, err := openVolumes(s.driver.volumes.volumesConfig)
	if err != nil {
		t.Fatal(err)
	}
	s.driver.volumes, s.driver.cfg.Datasets = restarted, fakeDatasets{}
	req.Secrets["COSI_S3_ACCESS_KEY_ID"] = "rotated"
	s.mustPublish(t, req)
	if keys, _ := f.last(); keys.AccessKey != "rotated" {
		t.Errorf("access key = %q, want the rotated one", keys.AccessKey)
	}
	req.Secrets["COSI_S3_BUCKET_ID"] = "bc-2"
	if _, err := s.NodePublishVolume(t.Context(), req); err == nil {
		t.Error("a republish accepted another bucket")
	}
}
