package fuse

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/namespace"
)

// The kernel repeats a failed revalidation, but the caller waits for only one timeout.
func TestRepeatedLookupWaitsOnce(t *testing.T) {
	const timeout = time.Second
	o := newOrigin()
	o.put("f", []byte("x"))
	m := mount(t, o, func(c *Config) { c.Consistency.Mode, c.MetadataTimeout = namespace.ModeOpen, timeout })
	if _, err := os.Stat(m.path("f")); err != nil {
		t.Fatal(err)
	}
	m.invalidate(t, "f")
	defer o.startOutage()()
	start := time.Now()
	_, err := os.Stat(m.path("f"))
	if took := time.Since(start); !errors.Is(err, syscall.EIO) || took < timeout {
		t.Errorf("%v after %v, want EIO after %v", err, took, timeout)
	}
	if n := o.blocked.Load(); n != 1 {
		t.Errorf("%d origin requests, want 1", n)
	}
}

// SEMANTICS O5: While the origin is down, a read-only mount keeps cached files readable with the metadata that F12
// allows, unless it has `--consistency open`. The metadata must be younger than `--max-stale` (default 24 h), unless
// the dataset is pinned.
func TestMountServesCachedEntriesDuringOutage(t *testing.T) {
	shorttest.Skip(t)
	const timeout, ttl = time.Second, 3 * time.Second
	o := newOrigin()
	o.put("d/f", []byte("cached"))
	m := mount(t, o, func(c *Config) { c.Consistency.TTL, c.MetadataTimeout = ttl, timeout })
	names(t, m.path("d"))
	if _, err := os.Stat(m.path("d/none")); !os.IsNotExist(err) {
		t.Fatal(err)
	}
	endOutage := o.startOutage()
	defer endOutage()
	if _, err := os.Stat(m.path("other")); !errors.Is(err, syscall.EIO) { // the node notices the outage
		t.Fatal(err)
	}
	<-time.After(ttl)
	check := func() {
		if got := content(t, m.path("d/f")); got != "cached" {
			t.Errorf("d/f: %q", got)
		}
		if got := fmt.Sprint(names(t, m.path("d"))); got != "[f]" {
			t.Errorf("listing: %s", got)
		}
		if _, err := os.Stat(m.path("d/none")); !errors.Is(err, syscall.EIO) {
			t.Errorf("none: %v, want EIO", err)
		}
	}
	check()
	check()
	if err := m.Invalidate(t.Context(), "d/f"); err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	_, err := os.Stat(m.path("d/f"))
	if took := time.Since(start); !errors.Is(err, syscall.EIO) || took < timeout {
		t.Errorf("invalidated: %v after %v, want EIO after %v", err, took, timeout)
	}
	o.put("d/new", []byte("new"))
	endOutage()
	if got := content(t, m.path("d/new")); got != "new" {
		t.Errorf("d/new: %q", got)
	}
}
