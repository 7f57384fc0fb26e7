package evict

import (
	"errors"
	"slices"
	"strconv"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func object(bucket, key string) chunk.Object {
	return chunk.Object{Origin: "https://o", Bucket: bucket, Key: key, Size: 1}
}

func dataset(bucket, prefix string) Dataset { return Dataset{"https://o", bucket, prefix} }

func TestClassify(t *testing.T) {
	const now = 100
	table := NewTable([]Use{
		{Dataset: dataset("b", "train/"), UsedUntil: 200},
		{Dataset: dataset("b", "val/"), UsedUntil: 200, Policy: LRU},
		{Dataset: dataset("b", "tmp/"), UsedUntil: 200, Policy: None},
		{Dataset: dataset("b", "tmp/kept/"), UsedUntil: 200},
		{Dataset: dataset("b", "old/"), UsedUntil: 50},
		{Dataset: dataset("b", "older/"), UsedUntil: 40, Policy: LRU},
		{Dataset: dataset("b", "model/"), PinnedUntil: 101},
		{Dataset: dataset("b", "val/model/"), PinnedUntil: 99},
	})
	for _, tt := range []struct {
		bucket, key string
		class       Class
		rank        int64
	}{
		{"b", "train/1", Protected, 0},
		{"c", "train/1", Idle, 0},
		{"b", "training/1", Idle, 0},
		{"b", "val/1", Recent, 0},
		{"b", "val/model/1", Recent, 0},
		{"b", "tmp/1", NoStore, 0},
		{"b", "tmp/kept/1", Protected, 0},
		{"b", "old/1", Idle, 50},
		{"b", "older/1", Idle, 40},
		{"b", "model/1", Pinned, 0},
		{"b", "else", Idle, 0},
	} {
		if class, rank := table.Classify(object(tt.bucket, tt.key), now); class != tt.class || rank != tt.rank {
			t.Errorf("%s/%s: %v %d, want %v %d", tt.bucket, tt.key, class, rank, tt.class, tt.rank)
		}
	}
	if class, _ := (*Table)(nil).Classify(object("b", "k"), now); class != Idle {
		t.Errorf("without a table: %v", class)
	}
}

func TestDisplaces(t *testing.T) {
	all := []Class{NoStore, Stale, Copy, Idle, Recent, Protected, Pinned}
	for i, incoming := range all {
		for j, resident := range all {
			want := i > j || i == j && incoming < Protected
			if incoming == NoStore {
				want = false
			}
			if got := Displaces(incoming, resident); got != want {
				t.Errorf("%v displaces %v: %v", incoming, resident, got)
			}
		}
	}
}

// A pin that does not fit reports the remaining capacity.
func TestPin(t *testing.T) {
	var table *Table
	a, b, part := dataset("b", "a/"), dataset("b", "b/"), dataset("b", "a/1")
	table, _, err := table.Pin(map[Dataset]int64{a: 60}, 100, 50, 10)
	if err != nil {
		t.Fatal(err)
	}
	_, _, err = table.Pin(map[Dataset]int64{b: 21, dataset("b", "c/"): 20}, 100, 50, 10)
	var refused *PinError
	if !errors.As(err, &refused) || refused.FreeBytes != 40 || refused.NeedBytes != 41 {
		t.Fatalf("second pin: %v", err)
	}
	if _, _, err := table.Pin(map[Dataset]int64{b: 40}, 100, 50, 10); err != nil {
		t.Error(err)
	}
	if _, _, err := table.Pin(map[Dataset]int64{a: 100}, 100, 50, 10); err != nil {
		t.Error("renewing a pin:", err)
	}
	if _, _, err := table.Pin(map[Dataset]int64{b: 100}, 100, 90, 50); err != nil {
		t.Error("pinning after the first pin expired:", err)
	}
	table, _, err = table.Pin(map[Dataset]int64{a: 60}, 100, 0, 10)
	if err != nil {
		t.Fatal(err)
	}
	if class, _ := table.Classify(object("b", "a/1"), 10); class != Idle {
		t.Errorf("after unpinning: %v", class)
	}
	table, _, _ = table.Pin(map[Dataset]int64{part: 60}, 100, 50, 10)
	if _, _, err := table.Pin(map[Dataset]int64{a: 70}, 100, 40, 10); err == nil {
		t.Error("pin replaced one with a later expiry")
	}
	if _, _, err := table.Pin(map[Dataset]int64{dataset("b", "a"): 50}, 100, 50, 10); err == nil {
		t.Error("a pin replaces a larger one")
	}
	if _, replaced, err := table.Pin(map[Dataset]int64{a: 100}, 100, 50, 10); err != nil || !slices.Equal(replaced, []Dataset{part}) {
		t.Errorf("pinning a superset of an existing pin: %v, %v", replaced, err)
	}
}

func TestPolicyNames(t *testing.T) {
	for _, p := range []Policy{Epoch, LRU, None} {
		if got, err := ParsePolicy(p.String()); err != nil || got != p {
			t.Errorf("%v: %v, %v", p, got, err)
		}
	}
	if _, err := ParsePolicy("mru"); err == nil {
		t.Error("ParsePolicy accepted mru")
	}
}

// A file may be stored under any commit that has it.
func TestClassifyOtherHubCommits(t *testing.T) {
	file := chunk.Object{Origin: chunk.HubOrigin, Bucket: "o/m@1", Key: "f"}
	for want, uses := range map[Class][]Use{
		Pinned:    {{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}, PinnedUntil: 2}},
		Protected: {{Dataset: Dataset{chunk.HubOrigin, "o/m@1", ""}, UsedUntil: 2}},
		Recent:    {{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}, UsedUntil: 2}},
		Idle: {
			{Dataset: Dataset{chunk.HubOrigin, "o/m2@1", ""}, PinnedUntil: 2},
			{Dataset: Dataset{chunk.HubOrigin + "#shared", "o/m@1", ""}, PinnedUntil: 2},
			{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}, UsedUntil: 2, Policy: None},
		},
	} {
		if got, _ := NewTable(uses).Classify(file, 1); got != want {
			t.Errorf("%+v: class %v, want %v", uses, got, want)
		}
	}
}

func TestUseWithFilesKeepsOnlySharedOnes(t *testing.T) {
	for _, count := range []int{1, 200, 50000} {
		stored := func(i int, hash string) chunk.Object {
			return chunk.Object{Origin: chunk.HubOrigin, Bucket: "o/m@1", Key: strconv.Itoa(i), ETag: hash}
		}
		files := NewFileSet(count, func(yield func(int, chunk.Object) bool) {
			for i := 0; i < count && yield(i, stored(i, "shared")); i++ {
			}
		})
		for want, pinnedUntil := range map[Class]int64{Protected: 0, Pinned: 2} {
			use := Use{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}, UsedUntil: 2, PinnedUntil: pinnedUntil, Files: files}
			table, kept := NewTable([]Use{use}), 0
			for i := range count {
				if got, _ := table.Classify(stored(i, "shared"), 1); got != want {
					t.Fatalf("shared file %d of %d: class %v, want %v", i, count, got, want)
				}
				if got, _ := table.Classify(stored(i, "replaced"), 1); got != Idle {
					kept++
				}
			}
			if kept > count/50 {
				t.Errorf("%d of %d replaced files are kept", kept, count)
			}
		}
	}
}

func TestPinReplacesNoPinOfAnotherBucket(t *testing.T) {
	for _, other := range []Dataset{dataset("c", "a/1"), {"https://other", "b", "a/1"}} {
		table := NewTable([]Use{{Dataset: other, PinnedUntil: 50, PinBytes: 1}})
		_, replaced, err := table.Pin(map[Dataset]int64{dataset("b", "a/"): 10}, 100, 50, 10)
		if err != nil || len(replaced) > 0 {
			t.Errorf("replaced %v, error %v", replaced, err)
		}
	}
}
