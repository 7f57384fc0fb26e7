package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/fuse/tree"
	"golang.org/x/sys/unix"
)

// Whatever another user has put under a temporary name, get does not write to it or publish it.
func TestGetWritesOnlyToFilesThatItCreates(t *testing.T) {
	for kind, plant := range map[string]func(other, part string) error{
		"hard link":     os.Link,
		"symbolic link": func(other, part string) error { return os.Symlink(filepath.Base(other), part) },
		"dangling link": func(_, part string) error { return os.Symlink("/missing", part) },
		"pipe":          func(_, part string) error { return unix.Mkfifo(part, 0o666) },
	} {
		dir := t.TempDir()
		other, copied := filepath.Join(dir, "other"), filepath.Join(dir, "a")
		if err := errors.Join(os.WriteFile(other, []byte("other"), 0o666), plant(other, copied+tree.PartSuffix)); err != nil {
			t.Fatal(err)
		}
		g := &getter{from: fakeSource{"d/a": "alpha"}, s: streams{err: io.Discard}}
		if err := g.all(t.Context(), "s3://b/d", dir); err != nil {
			t.Fatalf("%s: %v", kind, err)
		}
		for name, want := range map[string]string{other: "other", copied: "alpha"} {
			if got, err := os.ReadFile(name); string(got) != want {
				t.Errorf("%s: %s has %q, %v; want %q", kind, name, got, err, want)
			}
		}
	}
}

// Commands that race for one directory publish only complete files, and fail only because of each other.
func TestRacingGetsPublishOnlyCompleteFiles(t *testing.T) {
	s := make(fakeSource)
	for i := range 20 {
		s[fmt.Sprint("d/", i)] = strings.Repeat(fmt.Sprint(i), 100)
	}
	dir := t.TempDir()
	var commands sync.WaitGroup
	for range 4 {
		commands.Go(func() {
			for range 10 {
				g := &getter{from: s, s: streams{err: io.Discard}}
				_ = g.all(t.Context(), "s3://b/d", dir)
				for _, err := range g.failures {
					if !errors.Is(err, errCopyInProgress) {
						t.Error(err)
					}
				}
				for key, want := range s {
					if got, err := os.ReadFile(filepath.Join(dir, filepath.Base(key))); err == nil && string(got) != want {
						t.Errorf("%s has %q", key, got)
					}
				}
			}
		})
	}
	commands.Wait()
}
