package dir

import (
	"fmt"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A goldenFile is a file that "cp -p" has replaced after stamps began.
type goldenFile struct{ fs.FileInfo }

func (goldenFile) Size() int64        { return 5 << 30 }
func (goldenFile) Mode() fs.FileMode  { return 0o644 }
func (goldenFile) ModTime() time.Time { return time.Unix(1_700_000_000, 1) }

func (goldenFile) Sys() any {
	return &syscall.Stat_t{Ino: 1<<40 + 7, Ctim: syscall.Timespec{Sec: 1_800_000_000, Nsec: 123_456_789}}
}

// Version 0.8 (commit 0d469b0a) wrote a line with a stamp and one without. Each has the time since which stamps are
// used, the version of the goldenFile, and the tag and the time that a snapshot records. Never regenerate the file.
func TestGoldenStamps(t *testing.T) {
	text, err := os.ReadFile("testdata/0.8/stamps.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		var seconds, recordedAt int64
		var version, recordedTag string
		if _, err := fmt.Sscan(line, &seconds, &version, &recordedTag, &recordedAt); err != nil {
			t.Fatal(err)
		}
		since := time.Unix(seconds, 0)
		store := &Store{StampsSince: func() time.Time { return since }}
		info := store.infoOf("f", goldenFile{})
		if info.ETag != version || !hasVersion(goldenFile{}, version) {
			t.Errorf("the version is %s, want %s", info.ETag, version)
		}
		if got := ToSnapshot(info); got.ETag != recordedTag || got.ModTime.UnixNano() != recordedAt {
			t.Errorf("a snapshot records %+v, want %s", got, line)
		}
		got := FromSnapshot(objstore.Info{ETag: recordedTag, ModTime: time.Unix(0, recordedAt)}, since)
		if got.ETag != version || !got.ModTime.Equal(info.ModTime) {
			t.Errorf("the snapshot gives %+v, want %+v", got, info)
		}
	}
}
