package evict

import (
	"strconv"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func object(bucket, key string) chunk.Object {
	return chunk.Object{Origin: "https://o", Bucket: bucket, Key: key, Size: 1}
}

func dataset(bucket, prefix string) Dataset { return Dataset{"https://o", bucket, prefix} }

func TestClassify(t *testing.T) {
	table := Table{
		{Dataset: dataset("b", "train/")},
		{Dataset: dataset("b", "val/"), Policy: LRU},
		{Dataset: dataset("b", "tmp/"), Policy: None},
		{Dataset: dataset("b", "tmp/kept/")},
		{Dataset: dataset("b", "old/"), IdleSince: 50},
		{Dataset: dataset("b", "older/"), IdleSince: 40, Policy: LRU},
		{Dataset: dataset("b", "model/"), Pinned: true},
		{Dataset: dataset("b", "val/model/"), IdleSince: 99},
	}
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
		if class, rank := table.Classify(object(tt.bucket, tt.key)); class != tt.class || rank != tt.rank {
			t.Errorf("%s/%s: %v %d, want %v %d", tt.bucket, tt.key, class, rank, tt.class, tt.rank)
		}
	}
	if class, _ := Table(nil).Classify(object("b", "k")); class != Idle {
		t.Errorf("without a table: %v", class)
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
		Pinned:    {{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}, Pinned: true}},
		Protected: {{Dataset: Dataset{chunk.HubOrigin, "o/m@1", ""}}},
		Recent:    {{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}}},
		Idle: {
			{Dataset: Dataset{chunk.HubOrigin, "o/m2@1", ""}, Pinned: true},
			{Dataset: Dataset{chunk.HubOrigin + "#shared", "o/m@1", ""}, Pinned: true},
			{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}, Policy: None},
		},
	} {
		if got, _ := Table(uses).Classify(file); got != want {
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
		for want, pinned := range map[Class]bool{Protected: false, Pinned: true} {
			use := Use{Dataset: Dataset{chunk.HubOrigin, "o/m@2", ""}, Pinned: pinned, Files: files}
			table, kept := Table{use}, 0
			for i := range count {
				if got, _ := table.Classify(stored(i, "shared")); got != want {
					t.Fatalf("shared file %d of %d: class %v, want %v", i, count, got, want)
				}
				if got, _ := table.Classify(stored(i, "replaced")); got != Idle {
					kept++
				}
			}
			if kept > count/50 {
				t.Errorf("%d of %d replaced files are kept", kept, count)
			}
		}
	}
}
