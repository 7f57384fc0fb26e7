package staging

import (
	"io"
	"os"
	"testing"
)

// A failed rename keeps the staging file, and the next close uploads it again.
func TestUploadAfterFailedSync(t *testing.T) {
	f, err := (&Area{Dir: t.TempDir()}).Create()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for i, file := range []*os.File{nil, f.file} { // only the first sync fails
		f.file = file
		if f.Upload(func(*io.SectionReader) error { return nil }) == nil {
			t.Errorf("upload %d succeeded", i+1)
		}
	}
}
