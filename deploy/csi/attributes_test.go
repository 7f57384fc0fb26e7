package csi

import "testing"

func TestAllowOtherIsImplied(t *testing.T) {
	_, options, err := split(map[string]string{"allowOther": "true"})
	if err == nil {
		err = addMountOptions(options, []string{"allow-other", "--allow-other,allow_other"})
	}
	if err != nil || len(options) > 0 {
		t.Errorf("options %v, error %v", options, err)
	}
}
