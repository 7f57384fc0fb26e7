package disk

import (
	"log/slog"
	"testing"

	"golang.org/x/sys/unix"
)

func TestDirectoriesShareDescriptorLimit(t *testing.T) {
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		t.Fatal(err)
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 1024, Max: limit.Max}); err != nil {
		t.Fatal(err)
	}
	defer unix.Setrlimit(unix.RLIMIT_NOFILE, &limit)
	s, err := OpenSet([]Config{testConfig(t.TempDir()), testConfig(t.TempDir())}, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if n := 2 * (s.dirs[0].cfg.MaxOpen + s.dirs[1].cfg.MaxOpen); n != 1024/4 {
		t.Errorf("directories may use %d of 1024 descriptors, want a quarter", n)
	}
}
