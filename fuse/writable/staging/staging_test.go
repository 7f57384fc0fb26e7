package staging

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// A failed rename keeps the staging file, and the next close uploads it again.
func TestUploadAfterFailedSync(t *testing.T) {
	f, err := (&Area{Dir: t.TempDir()}).Create("")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for i, file := range []*os.File{nil, f.file} { // only the first sync fails
		f.file = file
		if _, err := f.Content(); err == nil {
			t.Errorf("upload %d succeeded", i+1)
		}
	}
}

func TestQuotaIsPerTenant(t *testing.T) {
	area := &Area{Dir: t.TempDir(), Quota: 10}
	create := func(tenant string) *File {
		f, err := area.Create(tenant)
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
	first, second, data := create("a"), create("a"), make([]byte, 10)
	check("write", first.Write(t.Context(), data, 0), nil)
	check("overwrite", first.Write(t.Context(), data, 0), nil)
	check("write over the quota", second.Write(t.Context(), data[:1], 0), syscall.EDQUOT)
	check("truncate over the quota", second.Truncate(t.Context(), 1), syscall.EDQUOT)
	check("write by another tenant", create("b").Write(t.Context(), data, 0), nil)
	first.Close()
	check("write after a close", second.Write(t.Context(), data, 0), nil)
}

func TestDefaultQuotaLeavesSpaceForOthers(t *testing.T) {
	area := &Area{Dir: t.TempDir(), Reclaimable: func() int64 { return 1 << 50 }}
	area.Charge("greedy", 1<<51)
	area.Charge("modest", 1<<49)
	area.Charge("", 1<<51)
	for tenant, want := range map[string]error{"greedy": syscall.EDQUOT, "modest": nil, "": nil} {
		if err := area.reserve(t.Context(), tenant, 1, 1); !errors.Is(err, want) {
			t.Errorf("tenant %q: error = %v, want %v", tenant, err, want)
		}
	}
}
