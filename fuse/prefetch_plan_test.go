package fuse

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse/prefetch/nextfile"
)

// shards returns an origin with n numbered files.
func shards(n int) *fakeOrigin {
	o := newOrigin()
	for i := range n {
		o.put(fmt.Sprintf("sub/s-%03d.tar", i), make([]byte, 100+i))
	}
	return o
}

// openFile opens a file until the test ends.
func (m *testMount) openFile(t *testing.T, name string) {
	t.Helper()
	fd, err := unix.Open(m.path(name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
}

// readFile reads a small file.
func (m *testMount) readFile(t *testing.T, name string) {
	t.Helper()
	fd, err := unix.Open(m.path(name), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)
	if n, err := unix.Read(fd, make([]byte, 4096)); err != nil || n == 0 {
		t.Fatalf("read %s: %d, %v", name, n, err)
	}
}

func (m *testMount) openDir(t *testing.T, name string) int {
	t.Helper()
	fd, err := unix.Open(m.path(name), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

// prefetchedKeys returns the sorted numbers of the prefetched files.
func (o *fakeOrigin) prefetchedKeys() string {
	var all []string
	o.prefetched.Range(func(key, _ any) bool {
		all = append(all, strings.TrimSuffix(strings.TrimPrefix(key.(string), "sub/s-"), ".tar"))
		return true
	})
	slices.Sort(all)
	return strings.Join(all, " ")
}

// waitPrefetched waits until prefetchedKeys returns want.
func waitPrefetched(t *testing.T, o *fakeOrigin, want string) {
	t.Helper()
	deadline := time.Now().Add(30 * time.Second)
	for o.prefetchedKeys() != want {
		if time.Now().After(deadline) {
			t.Fatalf("fetched %q, want %q", o.prefetchedKeys(), want)
		}
		time.Sleep(time.Millisecond)
	}
}

func TestPlanIsFetchedAheadOfItsReaders(t *testing.T) {
	o := shards(10)
	m := mount(t, o, func(c *Config) { c.NextFiles = 2 })
	plan := Plan{Label: "rank 0", Names: []string{"s-007.tar", "not there", "s-001.tar", "s-004.tar", "./s-009.tar"}}
	if err := plan.Submit(m.openDir(t, "sub")); err != nil {
		t.Fatal(err)
	}
	waitPrefetched(t, o, "007")
	m.openFile(t, "sub/s-007.tar")
	waitPrefetched(t, o, "001 007")
	m.openFile(t, "sub/s-001.tar")
	waitPrefetched(t, o, "001 004 007")
	m.openFile(t, "sub/s-004.tar") // moves the window past the missing file
	waitPrefetched(t, o, "001 004 007 009")

	buf := make([]byte, 1000)
	n, err := unix.Getxattr(m.dir, xattrPlan, buf)
	if want := "rank 0: 3 of 5 opened, next sub/not there\n"; err != nil || string(buf[:n]) != want {
		t.Errorf("plan: %q, %v, want %q", buf[:max(0, n)], err, want)
	}
	if err := (Plan{Label: "rank 0"}).Submit(m.openDir(t, "")); err != nil {
		t.Errorf("end the plan: %v", err)
	}
	if n, err := unix.Getxattr(m.dir, xattrPlan, buf); err != nil || n != 0 {
		t.Errorf("a plan that has ended: %q, %v", buf[:max(0, n)], err)
	}
}

func TestLongPlans(t *testing.T) {
	o := shards(3)
	m := mount(t, o, func(c *Config) { c.NextFiles = 1 })
	names := make([]string, 5000)
	for i := range names {
		names[i] = fmt.Sprintf("sub/none-%0100d", i)
	}
	if err := (Plan{Names: names}).Submit(m.openDir(t, "")); err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 1000)
	n, err := unix.Getxattr(m.dir, xattrPlan, buf)
	if err != nil || !strings.HasPrefix(string(buf[:n]), "-: 0 of 5000 opened, next sub/none-0") {
		t.Errorf("plan: %q, %v", buf[:max(0, n)], err)
	}
	for i := range names {
		names[i] = strings.Repeat("x", 4000)
	}
	if err := (Plan{Names: names}).Submit(m.openDir(t, "")); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("a plan of 20 MB: %v", err)
	}
}

// Reading files at a constant stride triggers prefetching; only opening them does not.
func TestNextFileInSequenceIsPrefetched(t *testing.T) {
	o := shards(40)
	m := mount(t, o, func(c *Config) { c.NextFiles = 3 })
	for i := 2; i < 40; i += 4 {
		m.openFile(t, fmt.Sprintf("sub/s-%03d.tar", i))
	}
	for _, i := range []int{1, 5, 9} {
		m.readFile(t, fmt.Sprintf("sub/s-%03d.tar", i))
	}
	waitPrefetched(t, o, "013 017 021")
	m.readFile(t, "sub/s-013.tar")
	waitPrefetched(t, o, "013 017 021 025")
	m.readFile(t, "sub/s-033.tar") // breaks the sequence
	m.readFile(t, "sub/s-037.tar")
	m.readFile(t, "sub/s-038.tar")
	if got := m.Stats().NextFiles.Load(); got != 4 {
		t.Errorf("%d files were fetched, want 4", got)
	}
}

func TestInvalidPlans(t *testing.T) {
	o := shards(1)
	m := mount(t, o, nil)
	dir := m.openDir(t, "")
	file, err := unix.Open(m.path("sub/s-000.tar"), unix.O_RDONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(file)
	raw := func(fd int, cmd uintptr, text string) error {
		arg := make([]byte, PlanBytes)
		copy(arg, text)
		if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), cmd, uintptr(unsafe.Pointer(&arg[0]))); errno != 0 {
			return errno
		}
		return nil
	}
	for what, c := range map[string]struct {
		err  error
		want error
	}{
		"no word":                       {raw(dir, PlanIoctl, "a\nb\n"), syscall.EINVAL},
		"nothing":                       {raw(dir, PlanIoctl, ""), syscall.EINVAL},
		"label of two lines":            {Plan{Label: "a\nb"}.Submit(dir), syscall.EINVAL},
		"label with control characters": {raw(dir, PlanIoctl, "new \x1b[31m\n"), syscall.EINVAL},
		"long label":                    {raw(dir, PlanIoctl, "new "+strings.Repeat("x", 65)), syscall.EINVAL},
		"name of two lines":             {Plan{Names: []string{"a\nb"}}.Submit(dir), syscall.EINVAL},
		"name that is too big":          {Plan{Names: []string{strings.Repeat("x", PlanBytes)}}.Submit(dir), syscall.EINVAL},
		"too many names":                {Plan{Names: make([]string, MaxPlanNames+1)}.Submit(dir), syscall.ENOSPC},
		"a file":                        {raw(file, PlanIoctl, "new \n"), syscall.ENOTDIR},
		"another request":               {raw(dir, PlanIoctl+1, "new \n"), syscall.ENOTTY},
		"taken":                         {raw(dir, PlanIoctl, "new \ns\n"), nil},
	} {
		if !errors.Is(c.err, c.want) {
			t.Errorf("%s: %v, want %v", what, c.err, c.want)
		}
	}
	off := mount(t, shards(1), func(c *Config) { c.NextFiles = -1 })
	if err := (Plan{Names: []string{"x"}}).Submit(off.openDir(t, "")); !errors.Is(err, syscall.EOPNOTSUPP) {
		t.Errorf("prefetching disabled: %v", err)
	}
	home, err := unix.Open(t.TempDir(), unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(home)
	if err := (Plan{Names: []string{"x"}}).Submit(home); !errors.Is(err, syscall.ENOTTY) {
		t.Errorf("another file system: %v", err)
	}
}

func FuzzParsePlan(f *testing.F) {
	f.Add([]byte("new a\nb\nc\x00"))
	f.Add([]byte("more \n"))
	f.Fuzz(func(t *testing.T, arg []byte) {
		label, _, names, ok := parsePlan(arg)
		if !ok {
			return
		}
		if !nextfile.ValidLabel(label) {
			t.Fatalf("label %q", label)
		}
		for _, n := range names {
			if n == "" || strings.ContainsAny(n, "\n\x00") {
				t.Fatalf("name %q", n)
			}
		}
	})
}
