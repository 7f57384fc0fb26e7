package staging

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestOnlyLabeledOrphansAreKeptWithinBounds(t *testing.T) {
	area := &Area{Dir: t.TempDir()}
	for name, end := range map[string]func(*File){
		"0-old": (*File).Detach, "1-large": (*File).Detach, "2-new": (*File).Detach, "3-stored": (*File).Close,
		"": (*File).Detach,
	} {
		f, err := area.Create("")
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.Persist()
		err = errors.Join(err, f.Truncate(t.Context(), maxUnsavedBytes/2))
		if name != "" {
			err = errors.Join(err, f.Label(name), f.Label("ignored"))
		}
		if err != nil {
			t.Fatal(err)
		}
		end(f)
	}
	if _, err := area.RemoveOrphans(t.Context()); err != nil {
		t.Fatal(err)
	}
	kept, deleted := area.TrimUnsaved()
	var names []string
	for _, file := range append(kept, deleted...) {
		names = append(names, file.Name())
	}
	if !slices.Equal(names, []string{"2-new", "1-large", "0-old"}) || len(deleted) != 1 {
		t.Errorf("files = %q, of which %d are deleted", names, len(deleted))
	}
	if labels, err := os.ReadDir(filepath.Join(area.Dir, labelsDirName)); len(labels) > 0 || err != nil {
		t.Errorf("labels = %v, %v", labels, err)
	}
}

func TestTenantDisplacesOnlyItsOwnFiles(t *testing.T) {
	for files, size := range map[int]int64{maxUnsavedFiles + 2: 1, 3: maxUnsavedBytes} {
		area := &Area{Dir: t.TempDir()}
		var paths []string
		for i, tenant := range append([]string{"", "namespace/a"}, slices.Repeat([]string{".."}, files)...) {
			f, err := area.Create(tenant)
			if err != nil {
				t.Fatal(err)
			}
			_, err = f.Persist()
			err = errors.Join(err, f.Label(fmt.Sprintf("%04d", i)))
			path, keepErr := f.Abandon()
			if err := errors.Join(err, keepErr, os.Truncate(path, size)); err != nil {
				t.Fatal(err)
			}
			paths = append(paths, path)
		}
		_, deleted := area.TrimUnsaved()
		if len(deleted) != 2 || deleted[0].Path != paths[3] || deleted[1].Path != paths[2] {
			t.Errorf("deleted %v, want %q", deleted, paths[2:4])
		}
	}
}

func TestFullNodeKeepsEarlierFiles(t *testing.T) {
	area := &Area{Dir: t.TempDir()}
	for i := range 18 {
		path := filepath.Join(area.Dir, unsavedDirName, fmt.Sprintf("tenant-%d/%02d", i, i))
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o600), os.Truncate(path, 100<<30))
		if err != nil {
			t.Fatal(err)
		}
	}
	if kept, deleted := area.TrimUnsaved(); len(kept) != 16 || kept[0].Name() != "15" || len(deleted) != 2 {
		t.Errorf("kept %v and deleted %v, want the first 16 files kept", kept, deleted)
	}
}
