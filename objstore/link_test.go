package objstore_test

import (
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore"
)

func TestLinkDestination(t *testing.T) {
	const refused = "refused"
	expand := strings.NewReplacer("SHA1", strings.Repeat("a1", 20), "SHA256", strings.Repeat("b2", 32)).Replace
	for _, c := range [][3]string{
		{"l", ".", ""},
		{"d/l", "./a//..b/", "d/a/..b"},
		{"d/l", "/a", refused},
		{"d/l", "../a", refused},
		{"snapshots/r/l", "../../blobs/SHA1", "blobs/SHA1"},
		{"m/snapshots/r/snapshots/l", "../../../blobs/SHA256", "m/blobs/SHA256"},
		{"m/blobs/SHA256", "../../blobs/b2/SHA256", "blobs/b2/SHA256"},
		{"blobs/SHA256", "../../blobs/b2/SHA256", refused},
		{"m/blobs/l", "../../blobs/b2/SHA256", refused},
		{"m/blobs/SHA256", "../../blobs/../SHA256", refused},
		{"m/snapshots/r/l", "../../blobs/b2/SHA256", refused},
		{"r/l", "../../blobs/SHA1", refused},
		{"m/snapshots/l", "../blobs/SHA1", refused},
		{"m/other/r/l", "../../blobs/SHA1", refused},
		{"m/snapshots/r/l", "../../../blobs/SHA1", refused},
		{"m/snapshots/r/l", "../x/../../blobs/SHA1", refused},
		{"m/snapshots/r/l", "../../blobs/SHA1/secret", refused},
		{"m/snapshots/r/l", "../../blobs/SHA1\n", refused},
		{"m/snapshots/r/l", "../../blobs/SHA1a", refused},
		{"m/snapshots/r/l", "../../blobs", refused},
	} {
		got, ok := objstore.LinkDestination(expand(c[0]), expand(c[1]))
		if !ok {
			got = refused
		}
		if got != expand(c[2]) {
			t.Errorf("%s -> %q: got %q, want %q", c[0], c[1], got, c[2])
		}
	}
}
