package dir_test

import (
	"os"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/dir"
)

func TestStampsChangeVersionsButBreakNoRequest(t *testing.T) {
	root := t.TempDir()
	s := open(t, root)
	copyWithTime := func(data string) {
		must(t, os.WriteFile(root+"/f", []byte(data), 0o644))
		must(t, os.Chtimes(root+"/f", time.Unix(1, 0), time.Unix(1, 0)))
	}
	head := func() objstore.Info {
		info, err := s.Head(t.Context(), "f")
		must(t, err)
		return info
	}
	copyWithTime("old")
	unstamped := head()
	since := time.Now().Add(time.Hour)
	s.StampsSince = func() time.Time { return since }
	if got := head(); got != unstamped {
		t.Errorf("a file that was changed earlier has become %+v", got)
	}
	since = time.Unix(2, 0)
	old := head()
	_, err := read(s, old)
	must(t, err)
	copyWithTime("new")
	current := head()
	if current.ETag == old.ETag {
		t.Errorf("the new content has the old version %q", old.ETag)
	}

	recorded := dir.ToSnapshot(current)
	if recorded.ETag != unstamped.ETag || dir.FromSnapshot(recorded, since) != current ||
		dir.FromSnapshot(recorded, time.Time{}) != unstamped || dir.FromSnapshot(unstamped, since) != unstamped {
		t.Errorf("a snapshot records %+v as %+v", current, recorded)
	}

	must(t, os.Chmod(root+"/f", 0o600))
	must(t, os.Link(root+"/f", root+"/link"))
	for _, info := range []objstore.Info{current, recorded} {
		if got, err := read(s, info); got != "new" {
			t.Errorf("after a chmod, %q reads %q, %v", info.ETag, got, err)
		}
	}
	stored, err := s.Writer(new(objstore.WriteStats)).Put(t.Context(), "f", section("own"), current.ETag, objstore.Saved{})
	if err != nil || stored != head() || chunk.WithoutTime(stored.ETag) == unstamped.ETag {
		t.Errorf("stored %+v, %v; found %+v", stored, err, head())
	}
}

func TestDanglingLinkCanBeDeleted(t *testing.T) {
	w, root := newWriter(t)
	must(t, os.Symlink("missing", root+"/link"))
	info, err := open(t, root).Head(t.Context(), "link")
	must(t, err)
	must(t, w.Delete(t.Context(), "link", info.ETag, objstore.AnyObject))
	if _, err := os.Lstat(root + "/link"); err == nil {
		t.Error("the link remains")
	}
}
