package lease

import (
	"bytes"
	"os"
	"testing"
	"time"
)

// Two mounts of version 0.8 (commit 0d469b0a) wrote this record at the start of a synctest bubble's clock. Never
// regenerate it. A record that does not decode counts as free, so a changed format would give a lock two holders.
func TestGoldenRecordExcludes(t *testing.T) {
	data, err := os.ReadFile("testdata/0.8/record.json")
	if err != nil {
		t.Fatal(err)
	}
	r := decode(data)
	if again := r.encode(); !bytes.Equal(again, data) {
		t.Errorf("the record is written as %s, want %s", again, data)
	}
	written := time.Date(2000, 1, 1, 0, 0, 1, 0, time.UTC)
	for wanted, want := range map[Range]string{
		{Start: 99, End: 99, Exclusive: true}:   "reader",
		{Start: 0, End: 99}:                     "",
		{Start: 100, End: 199, Exclusive: true}: "",
		{Start: 1<<62 + 1, End: 1<<62 + 1}:      "writer",
	} {
		var holder string
		if _, conflict := r.others("new", []Range{wanted}, written); conflict != nil {
			holder = conflict.Holder
		}
		if holder != want {
			t.Errorf("%+v is held by %q, want %q", wanted, holder, want)
		}
	}
	if _, conflict := r.others("new", []Range{Whole}, written.Add(time.Hour)); conflict != nil {
		t.Errorf("the hold of %s does not expire", conflict.Holder)
	}
}
