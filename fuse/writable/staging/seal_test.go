package staging

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

// No file is persistent after Seal has succeeded, however the two calls overlap.
func TestSealExcludesPersist(t *testing.T) {
	for range 200 {
		area := &Area{Dir: t.TempDir()}
		f, err := area.Create("")
		if err != nil {
			t.Fatal(err)
		}
		var persistErr, sealErr error
		var both sync.WaitGroup
		both.Go(func() { _, persistErr = f.Persist() })
		both.Go(func() { sealErr = area.Seal() })
		both.Wait()
		if persistErr == nil && sealErr == nil {
			t.Fatal("a sealed area has a persistent file")
		}
		f.Close()
		if err := area.Seal(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestUnreadableDirectoryIsNotEmpty(t *testing.T) {
	notDir := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(notDir, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	area := &Area{Dir: t.TempDir()}
	if err := errors.Join(area.Seal(), area.CheckReadable()); err != nil {
		t.Fatal(err)
	}
	area.MoreDisks = []Disk{{Dir: notDir}}
	if area.Seal() == nil || area.CheckReadable() == nil {
		t.Error("an unreadable disk counts as empty")
	}
}
