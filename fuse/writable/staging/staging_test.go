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
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/base/budget"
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
	const limit = 1 << 30
	area := &Area{Dir: t.TempDir(), Budget: budget.New()}
	area.Budget.SetLimit(budget.DiskBytes, limit)
	for _, step := range []struct {
		tenant string
		size   int64
		want   error
	}{
		{"greedy", limit / 3, nil},
		{"greedy", limit / 3, syscall.EDQUOT},
		{"modest", limit / 8, nil},
		{"", limit / 4, nil},
	} {
		f, err := area.Create(step.tenant)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if err := f.Truncate(t.Context(), step.size); !errors.Is(err, step.want) {
			t.Errorf("tenant %q: error = %v, want %v", step.tenant, err, step.want)
		}
	}
}

func TestWriteWaitsForWhatOthersBorrowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 1 << 20
		area := &Area{Dir: t.TempDir(), Budget: budget.New()}
		area.Budget.SetLimit(budget.DiskBytes, limit)
		f, err := area.Create("tenant")
		must(t, err)
		defer f.Close()
		other := area.Budget.Open("other")
		other.Account(budget.DiskBytes).Force(limit)
		time.AfterFunc(time.Second, other.Close)
		must(t, f.Write(t.Context(), make([]byte, limit/8), 0))
	})
}

// The budget is charged once for each inode, as allocated, while a file or a name refers to it.
func TestBudgetFollowsInodes(t *testing.T) {
	area := &Area{Dir: t.TempDir(), Budget: budget.New()}
	expect := func(step string, err error, wantBytes, wantInodes int64) {
		t.Helper()
		bytes, _ := area.Budget.Usage(budget.DiskBytes)
		inodes, _ := area.Budget.Usage(budget.Inodes)
		if err != nil || bytes != wantBytes || inodes != wantInodes {
			t.Fatalf("%s: %d bytes, %d inodes, %v; want %d and %d", step, bytes, inodes, err, wantBytes, wantInodes)
		}
	}
	name := filepath.Join(area.Dir, "kept")
	f, err := area.Create("a")
	expect("create", err, 0, 1)
	expect("write", f.Write(t.Context(), []byte("x"), 0), 4096, 1)
	_, err = f.Keep(t.Context(), "kept", []byte("sum"))
	expect("keep", err, 4096, 1)
	expect("write after keep", f.Write(t.Context(), []byte("x"), 4096), 3*4096, 2)
	expect("truncate", f.Truncate(t.Context(), 1), 2*4096, 2)
	f.Close()
	expect("close", nil, 4096, 1)
	area.Adopt(name, "a", 4)
	expect("adopt", nil, 4096, 1)
	expect("remove", area.Remove(name), 0, 0)
}

// Random changes, copies and restarts must give the content that a byte slice has.
func TestRestore(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	area := twoDisks(t, 1<<30, 1<<30)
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
			k, err := f.Keep(t.Context(), fmt.Sprint(step), []byte("trailer"))
			check(err)
			kept[k.Path] = string(want) + "trailer"
		case 3:
			f.Detach()
			f, err = area.Create("")
			check(err)
			check(f.Reopen(id, int64(len(want))))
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

// A process can die in the middle of a write, and a disk can lose the end of a file.
func TestRestoreChecksTheSize(t *testing.T) {
	for size, want := range map[int64]string{2: "da\x00\x00", 4: "data", 5: ""} {
		area := &Area{Dir: t.TempDir()}
		old, oldErr := area.Create("")
		f, err := area.Create("")
		if err := errors.Join(oldErr, err); err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		id, err := old.Persist()
		if err := errors.Join(err, old.Write(t.Context(), []byte("data"), 0)); err != nil {
			t.Fatal(err)
		}
		old.Detach()
		err = f.Reopen(id, size)
		if err == nil {
			err = f.Truncate(t.Context(), 4)
		}
		got, _ := io.ReadAll(io.NewSectionReader(f, 0, f.Size()))
		if string(got) != want || (err != nil) != (want == "") {
			t.Errorf("restored %d of 4 bytes: content %q, error %v; want %q", size, got, err, want)
		}
	}
}

// A close may retry for ever, so a write on a full disk must not wait for it.
func TestWriteDoesNotWaitForRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &File{area: new(Area)}
		_ = f.Upload(func() error { return syscall.EIO })
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err := f.Upload(func() error { return f.area.reserve(ctx, "", 1, func() error { return syscall.ENOSPC }) })
		if !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("error = %v, want ENOSPC", err)
		}
	})
}
