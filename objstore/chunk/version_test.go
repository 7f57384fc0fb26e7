package chunk

import (
	"strings"
	"testing"
)

func FuzzVersion(f *testing.F) {
	f.Add("abc", int64(0), "")
	f.Add("abc", int64(0), "v1")
	f.Add("", int64(1700000000), `v"1`)
	f.Add("abc-2", int64(-5), "")
	f.Fuzz(func(t *testing.T, etag string, modTime int64, id string) {
		v := Version{ETag: strings.ReplaceAll(etag, `"`, ""), ModTime: modTime, ID: id}
		if got := ParseVersion(v.String()); got != v {
			t.Errorf("ParseVersion(%q) = %#v, want %#v", v, got, v)
		}
		objectID := func(v Version) ObjectID { return Object{Key: "k", ETag: v.String()}.ID() }
		if objectID(v) != objectID(Version{ETag: v.ETag, ModTime: modTime}) {
			t.Error("the version ID changes the object ID")
		}
		if objectID(v) == objectID(Version{ETag: v.ETag, ModTime: modTime + 1, ID: id}) {
			t.Error("the modification time does not change the object ID")
		}
	})
}
