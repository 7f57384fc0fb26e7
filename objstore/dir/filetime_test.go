package dir_test

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

// A set time belongs to one version, and follows it to a new name.
func TestFileTime(t *testing.T) {
	root := t.TempDir()
	if err := unix.Setxattr(root, "user.test", nil, 0); err != nil {
		t.Skip("the file system has no extended attributes:", err)
	}
	s, err := dir.New(root)
	must(t, err)
	defer s.Close()
	w := s.Writer(new(objstore.WriteStats))
	want := func(key string, fileTime int64) {
		t.Helper()
		if info, err := s.Head(t.Context(), key); err != nil || info.FileTime != fileTime {
			t.Errorf("%s has the time %d, %v; want %d", key, info.FileTime, err, fileTime)
		}
	}
	info, err := w.Put(t.Context(), "a", section("data"), "", objstore.Saved{FileTime: 5})
	must(t, err)
	want("a", 5)
	info, err = w.SetFileTime(t.Context(), info, -7)
	must(t, err)
	info, err = w.Move(t.Context(), info, "b", "")
	must(t, err)
	want("b", -7)
	must(t, os.WriteFile(root+"/b", []byte("rewritten"), 0))
	want("b", 0)
	if _, err := w.SetFileTime(t.Context(), info, 9); !errors.Is(err, objstore.ErrChanged) {
		t.Errorf("setting the time of an old version: %v", err)
	}
}
