package warm

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/cache/evict"
)

func TestSourcesSelectPins(t *testing.T) {
	of := func(prefix string) []evict.Dataset {
		return []evict.Dataset{{Origin: "https://o", Bucket: "b", Prefix: prefix}}
	}
	p := &adminPass{inventory: &inventory{dirs: of("dir/"), emptyDirs: of("empty/"), datasets: of("set")}}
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

func TestUnpinReportsThePinsThatStay(t *testing.T) {
	for name, tt := range map[string]struct {
		pin, zone       string
		unpin, snapshot string // in zone a
		want            string // the other pins, and the other zones
	}{
		"inside a snapshot":        {"d/sub/", "a", "d/", "v1", "[[s3://b/d/sub/] []]"},
		"on a snapshot's manifest": {"v1", "a", "d/", "v1", "[[s3://b/v1] []]"},
		"larger, in another zone":  {"d/", "b", "d/sub/", "", "[[] [b]]"},
		"deleted, in another zone": {"gone/", "b", "gone/", "", "[[] [b]]"},
		"unrelated":                {"gone/", "b", "d/", "", "[[] []]"},
	} {
		files := map[string]int64{"d/f": 1, "d/sub/f": 1, "gone/f": 1, "v1": 1}
		withZones(t, []string{"a", "b"}, files, func(t *testing.T, c *testCluster) {
			c.createSnapshot("v1")
			hour := durationpb.New(time.Hour)
			c.run(&Target{Sources: []string{"s3://b/" + tt.pin}, Zones: []string{tt.zone}, PinFor: hour}, PhaseCached)
			delete(files, "gone/f")
			s := c.apply(Unpin, &Target{Sources: []string{"s3://b/" + tt.unpin}, Snapshot: tt.snapshot})
			expect(t, name, [][]string{s.OtherPins, s.OtherPinZones}, tt.want)
		})
	}
}
