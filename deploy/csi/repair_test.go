package csi

import (
	"testing"

	"github.com/shardwell/shardwell/internal/tenant"
)

// Each repair stacks a mount on the target. At maxLayers, the stack is replaced.
func TestStackedMountsAreBounded(t *testing.T) {
	f := newFake()
	s, _ := fakeDriver(t, f, tenant.Policy{})
	target := s.at("a")
	s.mustPublish(t, inline("a", target, map[string]string{"bucketName": "data"}))
	most := 1
	for i := range 2*maxLayers + 1 {
		f.crash()
		s.driver.volumes.repair(t.Context())
		if !f.alive(target) {
			t.Fatalf("volume was not repaired after crash %d", i+1)
		}
		all, err := f.table()
		if err != nil {
			t.Fatal(err)
		}
		n, want := layers(all, target), (i+1)%maxLayers+1
		if n != want {
			t.Errorf("after crash %d: %d stacked mounts, want %d", i+1, n, want)
		}
		most = max(most, n)
	}
	if most != maxLayers {
		t.Errorf("maximum stack depth = %d, want %d", most, maxLayers)
	}
	s.mustUnpublish(t, "a", target)
	if all, err := f.table(); err != nil || len(all) != 0 {
		t.Errorf("left: %v, %v", all, err)
	}
}
