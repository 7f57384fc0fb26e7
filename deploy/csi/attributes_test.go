package csi

import (
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
)

func TestUnknownAttributeListsValidOnes(t *testing.T) {
	req := &csi.NodePublishVolumeRequest{VolumeContext: map[string]string{"bucketName": "data", "path": "train"}}
	_, err := parseAttributes(req)
	for _, want := range []string{`"path"`, " prefix,", " uri,", " dataset,", " roleArn,", " consistency,", " region,"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the error lacks %q: %v", want, err)
		}
	}
}

func TestAllowOtherIsImplied(t *testing.T) {
	_, options, err := split(map[string]string{"allowOther": "true"})
	if err == nil {
		err = addMountOptions(options, []string{"allow-other", "--allow-other,allow_other"})
	}
	if err != nil || len(options) > 0 {
		t.Errorf("options %v, error %v", options, err)
	}
}
