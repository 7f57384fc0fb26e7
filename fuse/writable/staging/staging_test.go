package staging

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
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

// Random changes, copies and restarts must give the content that a byte slice has.
func TestRestore(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	area := &Area{Dir: t.TempDir(), Fsync: func(*os.File) error { return nil }}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	f, err := area.Create("")
	check(err)
	id, err := f.Persist()
	check(err)
	var want []byte
	kept := make(map[string]string)
	for step := range 300 {
		switch rng.IntN(4) {
		case 0:
			data := fmt.Append(nil, step)
			check(f.Write(t.Context(), data, int64(len(want))))
			want = append(want, data...)
		case 1:
			want = want[:rng.IntN(len(want)+1)]
			check(f.Truncate(t.Context(), int64(len(want))))
		case 2:
			name := filepath.Join(area.Dir, fmt.Sprint(step))
			check(f.Keep(t.Context(), name, []byte("trailer")))
			kept[name] = string(want) + "trailer"
		case 3:
			f.Detach()
			f, err = area.Create("")
			check(err)
			check(f.Restore(id, int64(len(want))))
		}
		got, err := io.ReadAll(io.NewSectionReader(f, 0, f.Size()))
		if err != nil || !bytes.Equal(got, want) || area.Stats.Bytes.Load() != f.Size() {
			t.Fatalf("step %d: content = %q, %v; want %q; %d bytes charged", step, got, err, want, area.Stats.Bytes.Load())
		}
		if removed, err := area.RemoveOrphans(t.Context()); removed != 0 || err != nil {
			t.Fatalf("step %d: removed %d files in use: %v", step, removed, err)
		}
	}
	for name, want := range kept {
		if got, err := os.ReadFile(name); string(got) != want {
			t.Errorf("%s = %q, %v; want %q", name, got, err, want)
		}
	}
	f.Detach()
	stopping, cancel := context.WithCancel(t.Context())
	cancel()
	if removed, _ := area.RemoveOrphans(stopping); removed != 0 {
		t.Error("a stopping process removed a file that it had detached")
	}
	if removed, err := area.RemoveOrphans(t.Context()); removed != 1 || err != nil {
		t.Errorf("removed %d orphans, want 1: %v", removed, err)
	}
}
