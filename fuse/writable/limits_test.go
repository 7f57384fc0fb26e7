package writable

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	gofuse "github.com/hanwen/go-fuse/v2/fuse"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/fuse/tree"
	"github.com/shardwell/shardwell/objstore"
)

func TestListingLimit(t *testing.T) {
	var l listings
	list := make([]listed, 1024)
	limit := uint64(maxListedEntries / len(list))
	for i := range 2 * limit { // the second pass rewinds each directory
		if status := l.put(1, i%limit, list); !status.Ok() {
			t.Fatalf("listing %d: %v", i, status)
		}
	}
	if status := l.put(1, limit, list); status != gofuse.Status(syscall.ENFILE) {
		t.Errorf("over the limit: %v, want ENFILE", status)
	}
	l.remove(1, 0)
	if status := l.put(1, limit, list); !status.Ok() {
		t.Errorf("after a close: %v", status)
	}
}

func TestOpenFileLimit(t *testing.T) {
	f := files{&core{cfg: Config{OpenFiles: new(atomic.Int64)}}}
	f.cfg.OpenFiles.Store(maxOpenFiles)
	open := f.Open(nil, new(gofuse.OpenIn), new(gofuse.OpenOut))
	create := f.Create(nil, new(gofuse.CreateIn), "f", new(gofuse.CreateOut))
	if want := gofuse.Status(syscall.ENFILE); open != want || create != want {
		t.Errorf("open = %v, create = %v, want ENFILE", open, create)
	}
}

func TestListingsShareNodeBudget(t *testing.T) {
	list := []listed{{Name: "name"}}
	node := budgettest.Group(budget.Memory, listingBytes(list))
	a, b := listings{memory: node.Account(budget.Memory)}, listings{memory: node.Account(budget.Memory)}
	if first, second := a.put(1, 1, list), b.put(1, 1, list); !first.Ok() || second != gofuse.Status(syscall.ENFILE) {
		t.Errorf("first mount: %v, second mount: %v; want OK and ENFILE", first, second)
	}
	a.remove(1, 1)
	if status := b.put(1, 1, list); !status.Ok() {
		t.Errorf("after a close: %v", status)
	}
}

// endlessDir lists a directory of unlimited size.
type endlessDir struct {
	objstore.Metadata
	pages int
}

func (d *endlessDir) List(context.Context, objstore.Query, objstore.ListRequest) (objstore.Page, time.Duration, error) {
	d.pages++
	name := fmt.Sprintf("%08d", d.pages)
	return objstore.Page{Objects: []objstore.Info{{Key: name, ETag: "v1"}}, Next: name}, 0, nil
}

func TestListingInProgressUsesBudget(t *testing.T) {
	const fitting = 100
	entrySize := entryBytes(tree.Entry{Name: "00000001", ETag: "v1"})
	dir, memory := new(endlessDir), budgettest.Memory(fitting*entrySize)
	err := origin{&Config{Metadata: dir, Memory: memory}}.list(t.Context(), "", make(map[string]tree.Entry), new(remains))
	if !errors.Is(err, syscall.ENFILE) || dir.pages > 2*fitting {
		t.Errorf("error = %v after %d pages, want ENFILE after about %d", err, dir.pages, fitting)
	}
	if !memory.Charge(fitting * entrySize) {
		t.Error("the listing is still charged")
	}
}

func TestOpenFilesShareNodeBudget(t *testing.T) {
	testOpenFilesAreCharged(t, Config{Memory: budgettest.Memory(3 * handleBytes)})
	testOpenFilesAreCharged(t, Config{Descriptors: budgettest.Group(budget.Descriptors, 3).Account(budget.Descriptors)})
}

func testOpenFilesAreCharged(t *testing.T, cfg Config) {
	f := filesOf(t, cfg)
	for handle := range uint64(3) {
		if !f.awaitHandle(nil).Ok() {
			t.Fatalf("open %d was refused", handle)
		}
		file{new(node), f.core}.addHandle(handle<<1 | writeHandle)
	}
	if f.awaitHandle(nil).Ok() {
		t.Error("a mount may exceed its budget")
	}
}

func filesOf(t *testing.T, cfg Config) files {
	cfg.OpenFiles = new(atomic.Int64)
	cfg.Context = func(*gofuse.InHeader) context.Context { return t.Context() }
	return files{&core{cfg: cfg}}
}

func TestOpenWaitsForWhatOthersBorrowed(t *testing.T) {
	for _, r := range []budget.Resource{budget.Memory, budget.Descriptors} {
		synctest.Test(t, func(t *testing.T) {
			const limit = 1 << 20
			node := budget.New()
			node.SetLimit(r, limit)
			other := node.Open("other")
			other.Account(r).Force(limit)
			time.AfterFunc(time.Second, other.Close)
			g := node.Open("tenant")
			f := filesOf(t, Config{Memory: g.Account(budget.Memory), Descriptors: g.Account(budget.Descriptors)})
			if !f.awaitHandle(nil).Ok() {
				t.Errorf("resource %d: the open was refused", r)
			}
		})
	}
}

func TestInterruptedOpenIsNotOutOfFiles(t *testing.T) {
	const limit = 1 << 20
	node := budget.New()
	node.SetLimit(budget.Memory, limit)
	node.Open("other").Account(budget.Memory).Force(limit)
	f := filesOf(t, Config{Memory: node.Open("tenant").Account(budget.Memory)})
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	f.cfg.Context = func(*gofuse.InHeader) context.Context { return ctx }
	if status := f.awaitHandle(nil); status != gofuse.EINTR {
		t.Errorf("status is %v, want EINTR", status)
	}
}
