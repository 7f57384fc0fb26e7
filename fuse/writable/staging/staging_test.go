package staging

import (
	"errors"
	"io"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
)

// A failed rename keeps the staging file, and the next close uploads it again.
func TestUploadAfterFailedSync(t *testing.T) {
	f, err := (&Area{Dir: t.TempDir()}).Create(new(atomic.Int64))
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

func TestQuotaIsPerMount(t *testing.T) {
	area := &Area{Dir: t.TempDir(), Quota: 10}
	create := func(usage *atomic.Int64) *File {
		f, err := area.Create(usage)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(f.Close)
		return f
	}
	check := func(op string, err, want error) {
		t.Helper()
		if !errors.Is(err, want) {
			t.Errorf("%s: error = %v, want %v", op, err, want)
		}
	}
	var usage atomic.Int64
	first, second, data := create(&usage), create(&usage), make([]byte, 10)
	check("write", first.Write(t.Context(), data, 0), nil)
	check("overwrite", first.Write(t.Context(), data, 0), nil)
	check("write over the quota", second.Write(t.Context(), data[:1], 0), syscall.EDQUOT)
	check("truncate over the quota", second.Truncate(1), syscall.EDQUOT)
	check("write on another mount", create(new(atomic.Int64)).Write(t.Context(), data, 0), nil)
	first.Close()
	check("write after a close", second.Write(t.Context(), data, 0), nil)
}
