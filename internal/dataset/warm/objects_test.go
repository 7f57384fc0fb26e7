package warm

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/dataset/pull"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func object(bucket, key string, size int64) chunk.Object {
	return chunk.Object{Origin: "https://o", Bucket: bucket, Key: key, ETag: "e" + key, Size: size}
}

func TestObjectListRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		keys := rapid.SliceOf(rapid.StringMatching(`[ab/]{0,5}`)).Draw(t, "keys")
		var m objectList
		m.rejectDuplicates()
		var want []chunk.Object
		seen := map[chunk.Object]bool{}
		for i, k := range keys {
			o := object([]string{"", "b", "c"}[i%3], k, int64(len(k))<<30)
			if added := m.add(o, time.Time{}, ""); added == seen[o] {
				t.Fatalf("%+v: added is %v", o, added)
			}
			if !seen[o] {
				want = append(want, o)
			}
			seen[o] = true
		}
		m.seal()
		n := 0
		for i, o := range m.all() {
			if i != n || o != want[i] || m.at(i) != want[i] {
				t.Fatalf("object %d is %+v and %+v, want %+v", i, o, m.at(i), want[i])
			}
			n++
		}
		if n != len(want) || m.len() != n {
			t.Fatalf("%d objects, want %d", n, len(want))
		}
	})
}

func TestObjectListEncodingIsCompact(t *testing.T) {
	var m objectList
	const count = 100_000
	for i := range count {
		o := object("b", fmt.Sprintf("imagenet/train/shard-%06d.tar", i), 1<<20)
		o.ETag = fmt.Sprintf("%032x", i)
		m.add(o, time.Time{}, "")
	}
	m.seal()
	if per := (len(m.data) + 8*len(m.restarts)) / count; per > 48 {
		t.Errorf("%d bytes per object", per)
	}
}

func TestCover(t *testing.T) {
	var shards, hashes, few []string
	for i := range 1024 {
		shards = append(shards, fmt.Sprintf("t/%06d.tar", i))
		hashes = append(hashes, fmt.Sprintf("h/%x", sha256.Sum256([]byte{byte(i), byte(i >> 8)})))
	}
	for i := range maxCover {
		few = append(few, fmt.Sprintf("%c%d", '0'+i, i))
	}
	series := []string{"t/000", "t/00100", "t/00101", "t/001020.tar", "t/001021.tar", "t/001022.tar", "t/001023.tar"}
	for name, tt := range map[string]struct{ keys, dirs, want []string }{
		"two files":          {keys: []string{"vocab.txt", "index.json"}, want: []string{"index.json", "vocab.txt"}},
		"a directory":        {keys: []string{"a/1", "b/x", "whole/1", "whole/2/3"}, dirs: []string{"whole/", "whole/2/"}, want: []string{"a/1", "b/x", "whole/"}},
		"all":                {keys: []string{"a/1", "b"}, dirs: []string{"", "a/"}, want: []string{""}},
		"at the limit":       {keys: few, want: few},
		"a series":           {keys: shards, want: series},
		"files and a series": {keys: append([]string{"models/tokenizer.json", "models/config.json", "x"}, shards...), want: append([]string{"models/config.json", "models/tokenizer.json"}, append(series, "x")...)},
		"ten shards":         {keys: shards[:10], want: []string{"t/00000"}},
		"single digits":      {keys: []string{"0", "1", "2", "3", "4", "5", "6", "7", "8", "9"}, want: []string{"0", "1", "2", "3", "4", "5", "6", "7", "8", "9"}},
		"hashes":             {keys: append([]string{"g/1", "i/1", "i/2"}, hashes...), want: nil},
	} {
		var want, dirs []evict.Dataset
		for _, p := range tt.want {
			want = append(want, evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: p})
		}
		for _, p := range tt.dirs {
			dirs = append(dirs, evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: p})
		}
		for range 3 {
			var m objectList
			for _, i := range rand.Perm(len(tt.keys)) {
				m.add(object("b", tt.keys[i], 1), time.Time{}, "")
			}
			got := cover(&m, dirs)
			if want == nil {
				want = got
			}
			if !slices.Equal(got, want) || len(got) > maxCover {
				t.Errorf("%s: %v, want %v", name, got, want)
			}
			for _, o := range m.all() {
				if !slices.ContainsFunc(got, func(d evict.Dataset) bool { return d.Covers(o) }) {
					t.Errorf("%s: %s is in no dataset", name, o.Key)
				}
			}
			if other := object("b", "i/3", 1); len(tt.dirs) == 0 && slices.ContainsFunc(got, func(d evict.Dataset) bool { return d.Covers(other) }) {
				t.Errorf("%s: %v covers an unrelated key", name, got)
			}
		}
	}
}

func TestStems(t *testing.T) {
	var m objectList
	for i := range 100 {
		if i != 13 && i != 50 {
			m.add(object("b", fmt.Sprintf("t/%04d", i), 1), time.Time{}, "")
		}
	}
	m.add(object("b", "x", 1), time.Time{}, "")
	sets := []evict.Dataset{{Origin: "https://o", Bucket: "b", Prefix: "t/00"}, {Origin: "https://o", Bucket: "b", Prefix: "t/001"}, {Origin: "https://o", Bucket: "b", Prefix: "t/"}, {Origin: "https://o", Bucket: "b", Prefix: "x"}, {Origin: "https://o", Bucket: "b", Prefix: ""}, {Origin: "https://o", Bucket: "c", Prefix: "t/00"}}
	if got, want := stems(&m, sets), []string{"t/00", "t/001", "t/00", "x", "", ""}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}

func TestCoverOfManyDirectories(t *testing.T) {
	var m objectList
	var dirs []evict.Dataset
	for i := range 20_000 {
		dirs = append(dirs, evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: fmt.Sprintf("run/%x/", i*7919)})
		m.add(object("b", dirs[i].Prefix+"x", 1), time.Time{}, "")
	}
	got := cover(&m, dirs)
	if len(got) > maxCover {
		t.Errorf("%d datasets", len(got))
	}
	for _, o := range m.all() {
		if !slices.ContainsFunc(got, func(d evict.Dataset) bool { return d.Covers(o) }) {
			t.Errorf("%s is in no dataset", o.Key)
		}
	}
}

// A request joins a running pass only if both have the same options, so the name must depend on every option.
func TestNames(t *testing.T) {
	a := &Target{Sources: []string{"s3://b/x", "s3://b/y"}, Nodes: []string{"n1", "n2"}}
	b := &Target{Sources: []string{"s3://b/y", "s3://b/x", "s3://b/x"}, Nodes: []string{"n2", "n1"}, Replicas: 1}
	expect(t, "name of the same work", nameOf(b), nameOf(a))
	for _, change := range []*Target{
		{Sources: []string{"s3://b/z"}}, {Nodes: []string{"n3"}}, {List: []byte("1")}, {Snapshot: "v1"}, {Replicas: 2},
		{EveryNode: true}, {PinFor: durationpb.New(time.Hour)}, {Force: true}, {Parallel: 3}, {OriginRate: 1},
	} {
		other := proto.CloneOf(a)
		proto.Merge(other, change)
		if nameOf(other) == nameOf(a) {
			t.Errorf("%v does not change the name", change)
		}
	}
}

func TestMissingIsBounded(t *testing.T) {
	var missing []*Missing
	for range 20_000 {
		missing = append(missing, &Missing{Uri: strings.Repeat("k", 1000), Reason: string(pull.Forbidden)})
	}
	p := adminPass{status: &Status{}}
	p.conclude(missing)
	expect(t, "MiB of the status", proto.Size(p.status)>>20, maxMissingBytes>>20)
	expect(t, "counts", p.status.MissingCounts, "map[forbidden:20000]")
}
