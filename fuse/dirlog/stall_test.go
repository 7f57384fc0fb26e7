package dirlog

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/tree"
)

var errSilent = errors.New("no answer")

// If the disk stalls at any call, the log continues in memory and node IDs survive a restart.
func TestStalledDisk(t *testing.T) {
	now := time.Now()
	const each = 6_000 // names per restart; more than a segment
	run := func(stallFrom int) (calls int) {
		fd, err := unix.MemfdCreate("spill", unix.MFD_CLOEXEC)
		if err != nil {
			t.Fatal(err)
		}
		memory := os.NewFile(uintptr(fd), "spill")
		defer memory.Close()
		reports := 0
		spill := Spill{File: memory, GuardIO: func(what string, call func() error, _ func()) error {
			calls++
			if stallFrom > 0 && calls >= stallFrom {
				return errSilent
			}
			return call()
		}}
		path := t.TempDir()
		lost := func(error) { reports++ }
		s, err := Create(path, "mount", "", now, spill, lost)
		if err != nil {
			t.Fatal(err)
		}
		for generation := range 2 {
			for i := range each {
				s.touchedAt = time.Time{} // expires touchTTL
				put(t, s.Root(), tree.Entry{Name: fmt.Sprintf("%0200d", generation*each+i), Kind: tree.File, ETag: "e"}, now)
			}
			var log *os.File
			if f := s.File(); f != nil {
				again, err := unix.Dup(int(f.Fd()))
				if err != nil {
					t.Fatal(err)
				}
				log = os.NewFile(uintptr(again), f.Name())
			}
			if err := s.Close(); err != nil && !errors.Is(err, errSilent) {
				t.Fatal(err)
			}
			s, err = OpenFile(log, "mount", now, spill, lost)
			if err != nil {
				t.Fatalf("stalled from call %d: %v", stallFrom, err)
			}
			if n := int(s.Root().Len()); n != (generation+1)*each {
				t.Fatalf("stalled from call %d: %d names of %d", stallFrom, n, (generation+1)*each)
			}
			for i := range (generation + 1) * each {
				if e, _ := s.Root().Entry(uint32(i)); e.Name != fmt.Sprintf("%0200d", i) {
					t.Fatalf("stalled from call %d: entry %d is %q", stallFrom, i, e.Name)
				}
			}
		}
		_ = s.Close()
		if want := min(stallFrom, 1); reports != want {
			t.Errorf("stalled from call %d of %d: onLost called %d times", stallFrom, calls, reports)
		}
		return calls
	}
	all := run(0)
	for _, from := range []int{1, 2, 3, 4, 5, 1000, 5000, each - 1, each + 1, all / 2, all - 10} {
		run(from)
	}
}

// Appends call GuardIO about once per page.
func TestGuardIOIsCalledOncePerPage(t *testing.T) {
	calls := 0
	s, err := Create(t.TempDir(), "mount", "", time.Now(), Spill{GuardIO: func(_ string, call func() error, _ func()) error {
		calls++
		return call()
	}}, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for i := range 1000 {
		s.touchedAt = time.Now() // stays within touchTTL
		put(t, s.Root(), tree.Entry{Name: fmt.Sprint(i), Kind: tree.File, ETag: "e"}, time.Now())
	}
	if pages := int(s.end/pageBytes) + 1; calls < pages || calls > 2*pages+10 {
		t.Errorf("%d calls for %d pages", calls, pages)
	}
}
