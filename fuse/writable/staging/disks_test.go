package staging

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
)

func createFile(t *testing.T, area *Area) *File {
	t.Helper()
	f, err := area.Create("")
	must(t, err)
	t.Cleanup(f.Close)
	return f
}

// Open logs on the large disk must not send a checkpoint to one that cannot hold it.
func TestSmallDiskDoesNotLimitFiles(t *testing.T) {
	area := twoDisks(t, 100<<20, 10<<20)
	for range 32 {
		f := createFile(t, area)
		must(t, f.Truncate(t.Context(), 40<<20))
		must(t, f.Truncate(t.Context(), 100))
	}
}

// A full disk makes a write wait for uploads, whereas an unusable one may lose the file.
func TestFullDiskIsPreferredToUnusableOne(t *testing.T) {
	area := twoDisks(t, 100<<20, 0)
	area.Usable = func(dir string) bool { return dir != area.Dir }
	if area.pickDisk(area.usableDisks()).Dir == area.Dir {
		t.Error("picked the unusable disk")
	}
}

func TestCheckDir(t *testing.T) {
	for _, dir := range []string{"/dev/shm", "/proc"} {
		if unix.Access(dir, unix.W_OK) != nil { // the kernel checks this before it looks for O_TMPFILE
			machinetest.Skip(t, "root")
		}
		if CheckDir(dir) == nil {
			t.Errorf("accepted %s", dir)
		}
	}
}

// A slowDisk takes longer to make room than a write waits for it.
type slowDisk struct{ bytes int64 }

func (d slowDisk) Limit() (bytes, inodes int64) { return d.bytes, d.bytes }

func (slowDisk) MakeRoom(_ context.Context, bytes, _ int64) error {
	if bytes > 0 {
		time.Sleep(2 * spaceWait)
	}
	return nil
}

// All ranks sync their files and then add a trailer. There is room for one copy at a time.
func TestLinkedFilesChangeTogether(t *testing.T) {
	area := twoDisks(t, 0, 0)
	area.MoreDisks = nil
	area.Budget.SetDisk(slowDisk{10 << 20})
	synctest.Test(t, func(t *testing.T) {
		var files []*File
		for i := range 4 {
			f := createFile(t, area)
			must(t, f.Truncate(t.Context(), 1500<<10))
			content, err := f.Content()
			must(t, err)
			must(t, content.Link(filepath.Join(area.Dir, fmt.Sprint(i))))
			files = append(files, f)
		}
		var ranks errgroup.Group
		for _, f := range files {
			ranks.Go(func() error { return f.Write(t.Context(), []byte("trailer"), f.Size()) })
		}
		must(t, ranks.Wait())
	})
}
