package fuse

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"
)

// If listings lack ETags, HEAD supplies them, and later listings keep them.
func TestListingWithoutETags(t *testing.T) {
	o := newOrigin()
	o.bareList = true
	for i := range 5 {
		o.put(fmt.Sprintf("d/%d", i), []byte("one"))
	}
	m := mount(t, o, func(c *Config) { c.Consistency.TTL = time.Second })
	read := func(want string) {
		t.Helper()
		if got := names(t, m.path("d")); len(got) != 5 {
			t.Errorf("listed: %q", got)
		}
		for i := range 5 {
			if got := content(t, m.path(fmt.Sprintf("d/%d", i))); got != want {
				t.Errorf("d/%d: %q", i, got)
			}
		}
	}
	read("one")
	<-time.After(time.Second + 2*logTick)
	records := m.store.Records()
	read("one")
	if n := m.store.Records() - records; n != 0 {
		t.Errorf("%d new records for unchanged files", n)
	}
	for i := range 5 {
		o.put(fmt.Sprintf("d/%d", i), []byte("two"))
	}
	<-time.After(time.Second + 2*logTick)
	read("two")
	if keys := m.SkippedKeys(); len(keys) != 0 {
		t.Errorf("skipped: %v", keys)
	}
}

// An object without any ETag is skipped and reported.
func TestNoETagAnywhere(t *testing.T) {
	o := newOrigin()
	o.bareList, o.bareHead = true, map[string]bool{"all/a": true, "all/b": true, "some/b": true}
	for key := range o.bareHead {
		o.put(key, []byte("x"))
	}
	o.put("some/a", []byte("x"))
	m := mount(t, o, func(c *Config) { c.Consistency.TTL = 200 * time.Millisecond })
	if got := names(t, m.path("all")); len(got) != 0 {
		t.Errorf("all: %q", got)
	}
	names(t, m.path("some"))
	for range 2 {
		for _, key := range []string{"all/a", "all/b", "some/b"} {
			if _, err := os.ReadFile(m.path(key)); !errors.Is(err, syscall.ENOENT) {
				t.Errorf("%s: %v", key, err)
			}
		}
		if got := fmt.Sprint(names(t, m.path("some"))); got != "[a]" {
			t.Errorf("some: %s", got)
		}
		if got := content(t, m.path("some/a")); got != "x" {
			t.Errorf("some/a: %q", got)
		}
		<-time.After(200*time.Millisecond + 2*logTick)
	}
	if keys := m.SkippedKeys(); len(keys) != 3 || m.Stats().Skipped.Load() != 3 || keys[0].Reason != "has no version: the origin gives no ETag" {
		t.Errorf("skipped: %v", keys)
	}
	o.mu.Lock()
	o.bareHead = nil
	o.mu.Unlock()
	<-time.After(200*time.Millisecond + 2*logTick)
	if got := content(t, m.path("all/a")); got != "x" {
		t.Errorf("all/a with a version: %q", got)
	}
}
