package fuse

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestOpenFilesShareNodeBudget(t *testing.T) {
	budgets := NewBudgets(4 * 64 * handleBytes)
	for _, want := range []int{32, 16} {
		m := mount(t, shards(1), func(c *Config) { c.Budgets = budgets })
		for opened := 0; ; opened++ {
			fd, err := unix.Open(m.path("sub/s-000.tar"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
			if err == nil {
				defer unix.Close(fd)
			}
			if err == unix.ENFILE && opened == want {
				break
			}
			if err != nil || opened == want {
				t.Fatalf("open with %d files open = %v, want ENFILE at %d", opened, err, want)
			}
		}
	}
}

func TestNamesShareNodeBudget(t *testing.T) {
	limited := Budgets{names: NewBudgets(1).names}
	for budgets, want := range map[Budgets]error{limited: unix.ENOMEM, limited.WithUnlimitedNames(): nil} {
		m := mount(t, shards(1), func(c *Config) { c.Budgets = budgets })
		if err := unix.Stat(m.path("sub/s-000.tar"), new(unix.Stat_t)); err != want {
			t.Errorf("stat = %v, want %v", err, want)
		}
	}
}
