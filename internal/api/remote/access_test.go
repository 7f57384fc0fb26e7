package remote

import (
	"fmt"
	"os"
	"testing"
)

// A tenant can change the CA in its Secret for every request.
func TestCAFilesAreBounded(t *testing.T) {
	dir := t.TempDir()
	for i := range maxCAFiles + 10 {
		path, err := saveCA(dir, fmt.Sprint(i))
		if err != nil {
			t.Fatal(err)
		}
		if data, err := os.ReadFile(path); string(data) != fmt.Sprint(i) {
			t.Fatalf("file %d = %q, %v", i, data, err)
		}
	}
	if files, err := os.ReadDir(dir); len(files) != maxCAFiles {
		t.Errorf("%d files, %v; want %d", len(files), err, maxCAFiles)
	}
}
