package objstore_test

import (
	"fmt"
	"path"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/shardwell/shardwell/objstore"
)

func TestCopyOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		files := make([]objstore.Info, rapid.IntRange(0, 40).Draw(t, "files"))
		for i := range files {
			files[i].Key = fmt.Sprint(rapid.SampledFrom([]string{"", "a/", "a/b/", "c/"}).Draw(t, "dir"), i)
			files[i].Size = 64<<10 + rapid.Int64Range(0, 1).Draw(t, "excess")
		}
		limit := rapid.IntRange(0, 40).Draw(t, "limit")
		stages := objstore.CopyOrder(files, limit)
		stageOf := make(map[int]int)
		for stage, indexes := range stages {
			for _, i := range indexes {
				stageOf[i] = stage
			}
		}
		if len(stageOf) != len(files) || len(slices.Concat(stages...)) != len(files) || len(stages) > limit+3 {
			t.Fatalf("stages = %v", stages)
		}
		for i, f := range slices.Backward(files) {
			isSibling := func(other objstore.Info) bool { return path.Dir(other.Key) == path.Dir(f.Key) }
			if f.Size > 64<<10 && slices.ContainsFunc(files[i+1:], isSibling) {
				continue
			}
			for j, older := range files[:i] {
				mustPrecede := limit > 0 || older.Size > f.Size || (older.Size > 64<<10 && isSibling(older))
				if mustPrecede && stageOf[j] >= stageOf[i] {
					t.Fatalf("%s does not follow %s in %v", f.Key, older.Key, stages)
				}
			}
			limit--
		}
	})
}
