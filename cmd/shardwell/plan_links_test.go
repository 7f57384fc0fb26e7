package main

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestFollowLinksStaysInTheDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "blob"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for name, target := range map[string]string{"inside": "blob", "outside": "..", "dangling": "missing"} {
		if err := os.Symlink(target, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	names := []string{"inside", "outside", "dangling", "blob"}
	followLinks(dir, names)
	if want := []string{"blob", "outside", "dangling", "blob"}; !slices.Equal(names, want) {
		t.Errorf("got %q, want %q", names, want)
	}
}
