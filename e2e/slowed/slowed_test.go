package slowed

import (
	"path/filepath"
	"testing"
)

// The benchmark is rarely run, so this test notices a change that would break its build.
func TestEditsStillApply(t *testing.T) {
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := writeOverlay(root, t.TempDir()); err != nil {
		t.Error(err)
	}
}
