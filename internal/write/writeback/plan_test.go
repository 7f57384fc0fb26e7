package writeback

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/internal/write/journal"
)

func TestPlan(t *testing.T) {
	put := func(key string, after uint64) journal.Op { return journal.Op{Key: key, After: after} }
	add := func(key string, after uint64) journal.Op { return journal.Op{Key: key, After: after, IsAppend: true} }
	copyOp := func(from, to string) journal.Op { return journal.Op{Kind: journal.Copy, Key: to, From: from} }
	remove := func(key string) journal.Op { return journal.Op{Kind: journal.Delete, Key: key} }
	done := func(op journal.Op) journal.Op { op.Done = true; return op }
	for _, tt := range []struct {
		name string
		ops  []journal.Op
		want string // groups of the positions of each task's last operation
	}{
		{"concurrent files, then a marker", []journal.Op{put("a", 0), put("b", 0), put("m", 2)}, "[0 1] [2]"},
		{"one name twice", []journal.Op{put("a", 0), put("a", 1), put("m", 2)}, "[0] []"},
		{"renames copy first", []journal.Op{copyOp("a", "A"), remove("a"), copyOp("b", "B"), remove("b"), put("m", 4)}, "[0 2]"},
		{"renames then delete", []journal.Op{remove("a"), done(copyOp("b", "B")), remove("b"), put("m", 3)}, "[0 2] [3]"},
		{"interleaved logs", []journal.Op{add("a", 0), add("b", 1), add("a", 2), add("b", 2)}, "[2 3]"},
		{"single appends", []journal.Op{add("a", 0), add("b", 1)}, "[0] [1]"},
		{"a marker between appends", []journal.Op{add("a", 0), put("m", 1), add("a", 2)}, "[0] [1] []"},
		{"a marker that follows a merged append", []journal.Op{add("a", 0), add("a", 1), put("m", 1)}, "[1] [2]"},
	} {
		groups, _ := nextTasks(&journal.State{Ops: tt.ops}, time.Now())
		var got []string
		for _, group := range groups {
			var ends []uint64
			for _, t := range group {
				ends = append(ends, t.end)
			}
			got = append(got, fmt.Sprint(ends))
		}
		if got := strings.Join(got, " "); got != tt.want {
			t.Errorf("%s: planned %s, want %s", tt.name, got, tt.want)
		}
	}
}
