package disk

import (
	"context"
	"log/slog"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

func TestDirectoriesShareDescriptorLimit(t *testing.T) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 1024, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
	s, err := OpenSet([]Config{testConfig(t.TempDir()), testConfig(t.TempDir())}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if n := 2 * (s.dirs[0].cfg.MaxOpen + s.dirs[1].cfg.MaxOpen); n != 1024/4 {
		t.Errorf("directories may use %d of 1024 descriptors, want a quarter", n)
	}
}

func TestUnusedObjectsAreClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := openDir(t, testConfig(t.TempDir()))
		unused, used := newContent("unused", 100), newContent("used", 100)
		unused.store(t, d)
		used.store(t, d)
		f := used.acquire(t, d)
		defer f.Release()
		ctx, cancel := context.WithTimeout(t.Context(), idleTimeout+2*probeEvery)
		defer cancel()
		d.Run(ctx)
		if len(d.files.open) != 1 || d.files.open[used.id] == nil {
			t.Errorf("%d objects are open, want only the one in use", len(d.files.open))
		}
		reopened := unused.acquire(t, d)
		defer reopened.Release()
		unused.check(t, reopened)
	})
}

// Unlinking a file frees no space until its last descriptor is closed.
func TestObjectIsNotEvictedWhileItIsBeingClosed(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	c := newContent("key", 100)
	c.store(t, d)
	idle := func() *File {
		d.files.mu.Lock()
		defer d.files.mu.Unlock()
		return d.files.idle.head
	}
	closing := idle()
	closing.mu.Lock() // delays the close
	closed := make(chan struct{})
	go func() {
		d.files.closeIdleSince(time.Now())
		close(closed)
	}()
	for idle() != nil {
		runtime.Gosched()
	}
	if f, ok := d.lockIdle(c.id); ok {
		t.Error("an eviction can lock an object whose files are still open")
		f.unlockIdle()
	}
	closing.mu.Unlock()
	<-closed
}
