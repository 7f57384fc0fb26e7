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
	old, oldErr := w.Put(ctx, "f", content("past"), "")
	current, err := w.Put(ctx, "f", content("good"), old.ETag)
	err = errors.Join(oldErr, err, os.Symlink(".", root+"/link"), os.WriteFile(root+"/"+objstore.TempPrefix+"abandoned", nil, 0o600))
	if err = errors.Join(err, w.AbortUploads(ctx, "", time.Now().Add(time.Hour))); err != nil {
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
		if _, err := w.Put(ctx, tt.key, content(tt.content), tt.previous); !errors.Is(err, tt.want) {
			t.Errorf("%+v: error = %v", tt, err)
		}
		data, _ := os.ReadFile(root + "/f")
		if entries, _ := os.ReadDir(root); string(data) != "good" || len(entries) != 2 {
			t.Errorf("%+v: left %q and %v", tt, data, entries)
		}
	}
}
