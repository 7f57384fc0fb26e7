package dir_test

import (
	"errors"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/dir"
)

func TestFailedPutChangesNothing(t *testing.T) {
	root, ctx := t.TempDir(), t.Context()
	s, err := dir.New(root)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	w := s.Writer(new(objstore.WriteStats))
	content := func(text string) *io.SectionReader { return io.NewSectionReader(strings.NewReader(text), 0, 4) }
	old, oldErr := w.Put(ctx, "f", content("past"), "", objstore.Saved{})
	current, err := w.Put(ctx, "f", content("good"), old.ETag, objstore.Saved{})
	err = errors.Join(oldErr, err, os.Symlink(".", root+"/link"), os.WriteFile(root+"/"+objstore.TempPrefix+"abandoned", nil, 0o600))
	err = errors.Join(err, w.AbortUploads(ctx, "", time.Now().Add(time.Hour)))
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		key, content, previous string
		want                   error
	}{
		{"f", "lost", "", objstore.ErrChanged},
		{"f", "lost", old.ETag, objstore.ErrChanged},
		{"deleted", "lost", old.ETag, objstore.ErrChanged},
		{"f", "cut", current.ETag, io.EOF},
		{"link/f", "lost", current.ETag, objstore.ErrPermission},
	} {
		if _, err := w.Put(ctx, tt.key, content(tt.content), tt.previous, objstore.Saved{}); !errors.Is(err, tt.want) {
			t.Errorf("%+v: error = %v", tt, err)
		}
		data, _ := os.ReadFile(root + "/f")
		if entries, _ := os.ReadDir(root); string(data) != "good" || len(entries) != 2 {
			t.Errorf("%+v: left %q and %v", tt, data, entries)
		}
	}
}

func newWriter(t *testing.T) (w *dir.Writer, root string) {
	root = t.TempDir()
	s, err := dir.New(root)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s.Writer(new(objstore.WriteStats)), root
}

func section(text string) *io.SectionReader {
	return io.NewSectionReader(strings.NewReader(text), 0, int64(len(text)))
}

func TestPutKeepsPermissions(t *testing.T) {
	w, root := newWriter(t)
	old, err := w.Put(t.Context(), "f", section("old"), "", objstore.Saved{})
	err = errors.Join(err, os.Chmod(root+"/f", 0o700|os.ModeSetuid))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := w.Put(t.Context(), "f", section("new"), old.ETag, objstore.Saved{}); err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(root + "/f"); err != nil || info.Mode() != 0o700 {
		t.Errorf("stat = %+v, %v, want mode 0700", info, err)
	}
}

// Both calls require the old version, so exactly one may succeed.
func TestMoveExcludesPut(t *testing.T) {
	for range 30 {
		w, _ := newWriter(t)
		old, err := w.Put(t.Context(), "a", section("old"), "", objstore.Saved{})
		if err != nil {
			t.Fatal(err)
		}
		moved := make(chan error)
		go func() {
			_, err := w.Move(t.Context(), old, "b", "")
			moved <- err
		}()
		_, putErr := w.Put(t.Context(), "a", section("new"), old.ETag, objstore.Saved{})
		if moveErr := <-moved; (putErr == nil) == (moveErr == nil) {
			t.Fatalf("Put = %v, Move = %v, want one error", putErr, moveErr)
		}
	}
}
