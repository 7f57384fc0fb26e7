package nextfile

import (
	"fmt"
	"slices"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/base/budget"
)

func TestPlanStaysInsideDirectory(t *testing.T) {
	x := New(Config{Files: 1})
	for _, name := range []string{"..", "../private/a", "a/../../b", "/a"} {
		if err := x.Submit(0, "", false, "team/", []string{"a", name}); err != syscall.EINVAL || len(x.plans) > 0 {
			t.Errorf("Submit(%q) = %v with %d plans, want EINVAL and none", name, err, len(x.plans))
		}
	}
}

func TestUsersHaveSeparatePlans(t *testing.T) {
	x := New(Config{Files: 1})
	for uid, names := range [][]string{1: {"a"}, 2: {"b"}, 3: nil} {
		if err := x.Submit(uint32(uid), "rank", false, "", names); err != nil {
			t.Fatal(err)
		}
	}
	const a, b = "rank: 0 of 1 opened, next a\n", "rank: 0 of 1 opened, next b\n"
	for uid, want := range []string{a + b, a, b, ""} {
		if got := x.Describe(uint32(uid)); got != want {
			t.Errorf("Describe(%d) = %q, want %q", uid, got, want)
		}
	}
}

func TestPlansOfATenantLeaveRoomForOthers(t *testing.T) {
	const limit = 1 << 20
	node := budget.New()
	node.SetLimit(budget.Memory, limit)
	var mounts []*Prefetcher
	for _, plans := range []int{1, 100, 100, 100, 1} {
		x := New(Config{Files: 1, Plans: node.Open(fmt.Sprint(len(mounts))).Deferrable(budget.Memory)})
		mounts = append(mounts, x)
		for i := range plans {
			if err := x.Submit(0, fmt.Sprint(i), false, "", slices.Repeat([]string{"a"}, 200)); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := mounts[1].Submit(0, "", false, "", slices.Repeat([]string{"a"}, 20_000)); err != syscall.ENOSPC {
		t.Errorf("Submit beyond the budget = %v, want ENOSPC", err)
	}
	total := 0
	for _, x := range mounts {
		total += x.planBytes()
	}
	if total > limit || len(mounts[0].plans) != 1 || len(mounts[4].plans) != 1 {
		t.Errorf("plans use %d of %d bytes; the small mounts have %d and %d plans, want 1 each",
			total, limit, len(mounts[0].plans), len(mounts[4].plans))
	}
}
