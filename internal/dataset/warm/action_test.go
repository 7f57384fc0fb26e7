package warm

import (
	"testing"

	"github.com/shardwell/shardwell/cache/evict"
)

func TestSourcesSelectPins(t *testing.T) {
	of := func(prefix string) []evict.Dataset {
		return []evict.Dataset{{Origin: "https://o", Bucket: "b", Prefix: prefix}}
	}
	p := &adminPass{pass{inventory: &inventory{dirs: of("dir/"), emptyDirs: of("empty/"), datasets: of("set")}}}
	notFound := []string{"s3://b/file", "s3://b/gone/"}
	for _, c := range []struct {
		pin, stem string
		want      bool
	}{
		{"file", "", true},
		{"file2", "", false},
		{"gone/a", "", true},
		{"dir/a", "", true},
		{"empty/a", "", true},
		{"set", "", true},
		{"shard-", "shard-", true},
		{"shard-", "shard-1", false},
		{"other/", "other/", false},
	} {
		if got := p.selectsPin(of(c.pin)[0], c.stem, notFound); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
