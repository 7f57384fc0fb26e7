package fuse

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore"
)

func content(t *testing.T, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Errorf("read: %v", err)
	}
	return string(b)
}

// SEMANTICS B1: A file handle reads exactly one version of an object: the version that `open` found.
//
// SEMANTICS B2: If an object is overwritten or deleted while a program has it open, reads return the old bytes where
// those bytes are cached, and fail with ESTALE elsewhere. A read never mixes versions, substitutes zeros for missing
// data, or ends early.
//
// SEMANTICS F1: With `--consistency ttl=DURATION`, `open` finds a version that was current at most DURATION ago. The
// version can be older only during an origin outage.
//
// SEMANTICS F2: With `--consistency open`, every `open` or `stat` call sees all changes made to the object before the
// call began. If the object was deleted, the call returns ENOENT.
func TestOverwrittenWhileOpen(t *testing.T) {
	for mode, c := range map[string]namespace.Consistency{"open": {Mode: namespace.ModeOpen}, "ttl": {TTL: time.Millisecond}} {
		t.Run(mode, func(t *testing.T) {
			o := newOrigin()
			o.put("d/f", []byte("old bytes"))
			m := mount(t, o, func(cfg *Config) { cfg.Consistency = c })
			names(t, m.path("d"))
			f, err := os.Open(m.path("d/f"))
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			o.put("d/f", []byte("newer and longer bytes"))
			if c.TTL > 0 {
				<-time.After(2 * logTick) // let the entry expire
			}
			if got := content(t, m.path("d/f")); got != "newer and longer bytes" {
				t.Errorf("a new open reads %q", got)
			}
			if _, err := f.ReadAt(make([]byte, 100), 0); !errors.Is(err, syscall.ESTALE) {
				t.Errorf("the open handle: %v", err)
			}
			if info, err := f.Stat(); err != nil || info.Size() != 9 {
				t.Errorf("fstat of the open handle: %v, %v", info, err)
			}
			if info, err := os.Stat(m.path("d/f")); err != nil || info.Size() != 22 {
				t.Errorf("stat: %v, %v", info, err)
			}
		})
	}
}

const logTick = time.Second / 16

// Pages in the kernel's cache stay readable; other reads return ESTALE.
func TestDeletedWhileOpen(t *testing.T) {
	o := newOrigin()
	o.putSized("f", 4<<20)
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeOpen })
	f, err := os.Open(m.path("f"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	p := make([]byte, 4096)
	if _, err := f.ReadAt(p, 0); err != nil {
		t.Fatal(err)
	}
	o.delete("f")
	if _, err := f.ReadAt(p, 0); err != nil {
		t.Errorf("cached range: %v", err)
	}
	if _, err := f.ReadAt(p, 3<<20); !errors.Is(err, syscall.ESTALE) {
		t.Errorf("uncached range: %v", err)
	}
	if _, err := os.Open(m.path("f")); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("a new open: %v", err)
	}
	if got := names(t, m.dir); len(got) != 0 {
		t.Errorf("still listed: %q", got)
	}
}

// ModeOpen ignores recent responses in the metadata cache.
func TestOpenModeSeesDeletion(t *testing.T) {
	o, old := newOrigin(), newOrigin()
	o.put("f", []byte("x"))
	old.put("f", []byte("x"))
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeOpen })
	if got := content(t, m.path("f")); got != "x" {
		t.Fatal(got)
	}
	o.mu.Lock()
	o.old, o.oldAge = old, 500*time.Millisecond
	o.mu.Unlock()
	o.delete("f")
	for range 3 {
		if _, err := os.Open(m.path("f")); !errors.Is(err, syscall.ENOENT) {
			t.Errorf("a new open: %v", err)
		}
	}
}

// ModeOpen ignores recent responses in the metadata cache.
func TestOpenModeSeesCreation(t *testing.T) {
	o, old := newOrigin(), newOrigin()
	o.put("d/other", nil)
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeOpen })
	names(t, m.path("d"))
	if _, err := os.Stat(m.path("d/f")); !os.IsNotExist(err) {
		t.Fatal(err)
	}
	o.mu.Lock()
	o.old, o.oldAge = old, 500*time.Millisecond
	o.mu.Unlock()
	o.put("d/f", []byte("x"))
	if got := content(t, m.path("d/f")); got != "x" {
		t.Errorf("read: %q", got)
	}
}

// The kernel answers stat from its own cache, for files and for directories.
func TestKernelDoesNotGoBackInTime(t *testing.T) {
	o := newOrigin()
	for _, key := range []string{"data/chunk", "data/gone", "tmp/part", "meta/index"} {
		o.put(key, []byte("old"))
	}
	m := mount(t, o, nil)
	sizes := func() (found []int64) {
		for _, name := range []string{"meta/index", "data/chunk", "data/gone", "data/new", "tmp"} {
			size := int64(-1)
			if info, err := os.Stat(m.path(name)); err == nil {
				size = info.Size()
			}
			found = append(found, size)
		}
		return found
	}
	<-time.After(3 * time.Second) // a new mount does not let the kernel cache entries
	sizes()
	o.put("data/chunk", []byte("newer"))
	o.put("data/new", []byte("x"))
	o.delete("data/gone")
	o.delete("tmp/part")
	o.put("meta/index", []byte("newer"))
	if err := m.Invalidate(t.Context(), "meta/index"); err != nil {
		t.Fatal(err)
	}
	if got, want := fmt.Sprint(sizes()), "[5 5 -1 1 -1]"; got != want {
		t.Errorf("sizes = %s, want %s", got, want)
	}
}

// A response requested before Invalidate is not fresh.
func TestInvalidateDuringLookup(t *testing.T) {
	o := newOrigin()
	o.put("f", []byte("one"))
	var session atomic.Pointer[testMount]
	once := sync.OnceFunc(func() {
		o.put("f", []byte("two!"))
		if err := session.Load().Invalidate(t.Context(), ""); err != nil {
			t.Error(err)
		}
	})
	o.onHead = func(string) { once() }
	m := mount(t, o, nil)
	session.Store(m)
	if _, err := os.Stat(m.path("f")); err != nil {
		t.Fatal(err)
	}
	if got := content(t, m.path("f")); got != "two!" {
		t.Errorf("read: %q", got)
	}
}

func TestFileBecomesDirectory(t *testing.T) {
	o := newOrigin()
	o.put("n", []byte("file"))
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeOpen })
	if got := content(t, m.path("n")); got != "file" {
		t.Errorf("n: %q", got)
	}
	o.delete("n")
	o.put("n/x", []byte("below"))
	if _, err := os.Open(m.path("n")); err != nil {
		t.Errorf("open of the new directory: %v", err)
	}
	if got := content(t, m.path("n/x")); got != "below" {
		t.Errorf("n/x: %q", got)
	}
	o.delete("n/x")
	o.put("n", []byte("file again"))
	m.Invalidate(t.Context(), "n")
	if got := content(t, m.path("n")); got != "file again" {
		t.Errorf("n: %q", got)
	}
}

// SEMANTICS F1: With `--consistency ttl=DURATION`, `open` finds a version that was current at most DURATION ago. The
// version can be older only during an origin outage.
func TestNoRequestsWithinTTL(t *testing.T) {
	o := newOrigin()
	const count = 2000
	for i := range count {
		o.put(fmt.Sprintf("shards/s-%05d.tar", i), []byte("x"))
	}
	m := mount(t, o, nil)
	if got := len(names(t, m.path("shards"))); got != count {
		t.Fatalf("%d names", got)
	}
	if lists := o.lists.Load(); lists > count/1000+2 {
		t.Errorf("%d LIST requests for %d names", lists, count)
	}
	before := o.requests()
	for i := range count {
		name := m.path(fmt.Sprintf("shards/s-%05d.tar", i))
		f, err := os.Open(name)
		if err != nil {
			t.Fatal(err)
		}
		if info, err := f.Stat(); err != nil || info.Size() != 1 {
			t.Fatal(info, err)
		}
		f.Close()
		if _, err := os.Stat(name + ".idx"); !os.IsNotExist(err) {
			t.Fatal(err)
		}
	}
	names(t, m.path("shards"))
	if n := o.requests() - before; n != 0 {
		t.Errorf("%d requests for opens, stats, missing names and a second listing", n)
	}
}

// SEMANTICS F3: With `--consistency immutable`, directory listings and the metadata of existing files stay cached
// until you run `shardwell refresh`. A file is looked up again sooner only if a read of it fails with ESTALE. A lookup
// that finds no file is cached for just 60 s.
func TestImmutable(t *testing.T) {
	o := newOrigin()
	o.put("d/f", []byte("one"))
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeImmutable })
	if got := content(t, m.path("d/f")); got != "one" {
		t.Error(got)
	}
	before := o.requests()
	m.fs.(*fileSystem).expireEntries(t.Context(), m.fs.(*fileSystem).ns.Links(""))
	for range 3 {
		if got := content(t, m.path("d/f")); got != "one" {
			t.Error(got)
		}
	}
	if n := o.requests() - before; n != 0 {
		t.Errorf("%d requests", n)
	}
}

// An unlisted name costs one HEAD and one LIST, whether or not it exists.
func TestLookupUnlisted(t *testing.T) {
	o := newOrigin()
	o.put("d/f", []byte("x"))
	m := mount(t, o, nil)
	for range 5 {
		if _, err := os.Stat(m.path("d/f")); err != nil {
			t.Fatal(err)
		}
		if _, err := os.Stat(m.path("d/none")); !os.IsNotExist(err) {
			t.Fatal(err)
		}
	}
	if h, l := o.heads.Load(), o.lists.Load(); h != 3 || l != 3 {
		t.Errorf("%d HEADs and %d LISTs for d, d/f and d/none", h, l)
	}
}

func TestInvalidate(t *testing.T) {
	for _, way := range []string{"expire", "invalidate"} {
		t.Run(way, func(t *testing.T) {
			o := newOrigin()
			o.put("d/f", []byte("one"))
			o.put("d/gone", []byte("one"))
			o.put("e/f", []byte("one"))
			m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeImmutable })
			m.conn.Features.ExpireOnly.Store(way == "expire")
			names(t, m.path("d"))
			if _, err := os.Stat(m.path("d/new")); !os.IsNotExist(err) {
				t.Fatal(err)
			}
			for _, n := range []string{"d/f", "e/f"} {
				if got := content(t, m.path(n)); got != "one" {
					t.Fatal(got)
				}
			}
			o.put("d/f", []byte("two!"))
			o.delete("d/gone")
			o.put("d/new", []byte("two!"))
			if info, err := os.Stat(m.path("d/f")); err != nil || info.Size() != 3 {
				t.Errorf("before: %v, %v", info, err)
			}
			if err := m.Invalidate(t.Context(), "d/"); err != nil {
				t.Fatal(err)
			}
			if got := content(t, m.path("d/f")); got != "two!" {
				t.Errorf("after: %q", got)
			}
			if got := content(t, m.path("d/new")); got != "two!" {
				t.Errorf("new: %q", got)
			}
			if _, err := os.Stat(m.path("d/gone")); !os.IsNotExist(err) {
				t.Errorf("gone: %v", err)
			}
			if got := fmt.Sprint(names(t, m.path("d"))); got != "[f new]" {
				t.Errorf("listing: %s", got)
			}
		})
	}
}

// Each name appears once after a directory changes.
func TestRelisting(t *testing.T) {
	o := newOrigin()
	o.pageSize = 10
	for i := range 100 {
		o.put(fmt.Sprintf("d/%03d", i), []byte("x"))
	}
	m := mount(t, o, func(c *Config) { c.Consistency.TTL = time.Millisecond })
	if got := len(names(t, m.path("d"))); got != 100 {
		t.Fatalf("%d names", got)
	}
	for i := range 100 {
		switch key := fmt.Sprintf("d/%03d", i); i % 4 {
		case 0:
			o.delete(key)
		case 1:
			o.put(key, []byte("changed"))
		case 2:
			o.put(key+"new", []byte("x"))
		}
	}
	<-time.After(2 * logTick)
	got := names(t, m.path("d"))
	if len(got) != 100 || got[0] != "001" || got[1] != "002" || got[2] != "002new" {
		t.Errorf("%d names: %q", len(got), got)
	}
	for _, n := range got {
		info, err := os.Stat(m.path("d/" + n))
		want := int64(1)
		var i int
		fmt.Sscanf(n, "%03d", &i)
		if i%4 == 1 {
			want = 7
		}
		if err != nil || info.Size() != want {
			t.Errorf("%s: %v, %v", n, info, err)
		}
	}
}

// SEMANTICS E1: A call fails with ENOENT if the object does not exist, with EACCES if access is denied, and with
// ESTALE if the object changed while it was open. The daemon retries transient failures for `--origin-timeout`
// (default 60 s per call), and then the call fails with EIO.
func TestErrors(t *testing.T) {
	o := newOrigin()
	o.put("d/f", []byte("x"))
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeOpen })
	names(t, m.path("d"))
	set := func(err error) {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.headErr, o.listErr = err, err
	}
	for _, c := range []struct {
		err  error
		want syscall.Errno
	}{
		{fmt.Errorf("head: %w", objstore.ErrPermission), syscall.EACCES},
		{fmt.Errorf("head: %w", objstore.ErrCredentials), syscall.EACCES},
		{fmt.Errorf("head: %w", objstore.ErrThrottled), syscall.EIO},
		{io.ErrUnexpectedEOF, syscall.EIO},
		{fmt.Errorf("dial: %w", syscall.ECONNREFUSED), syscall.EIO},
		{fmt.Errorf("head: %w", objstore.ErrNoBucket), syscall.ENOENT},
		{fmt.Errorf("malformed response: %w", objstore.ErrInvalid), syscall.EIO},
	} {
		set(c.err)
		if _, err := os.Open(m.path("d/f")); !errors.Is(err, c.want) {
			t.Errorf("open, %v: %v", c.err, err)
		}
		if _, err := os.Stat(m.path("other")); !errors.Is(err, c.want) {
			t.Errorf("lookup, %v: %v", c.err, err)
		}
		m.Invalidate(t.Context(), "")
		if _, err := os.ReadDir(m.dir); !errors.Is(err, c.want) {
			t.Errorf("list, %v: %v", c.err, err)
		}
		set(nil)
		if got := content(t, m.path("d/f")); got != "x" {
			t.Errorf("after %v: %q", c.err, got)
		}
	}
}

// A key that the origin rejects for its length does not exist.
func TestKeyTooLongForOrigin(t *testing.T) {
	o := newOrigin()
	deep := strings.Repeat(strings.Repeat("d", 250)+"/", 5)
	o.put(deep+"f", nil)
	m := mount(t, o, nil)
	if _, err := os.Stat(m.path(deep + "f")); err != nil {
		t.Fatal(err)
	}
	o.mu.Lock()
	o.headErr, o.listErr = objstore.ErrInvalid, objstore.ErrInvalid
	o.mu.Unlock()
	if _, err := os.Stat(m.path(deep + "none")); !errors.Is(err, syscall.ENOENT) {
		t.Errorf("stat: %v", err)
	}
}

// Concurrent readers share one listing.
func TestSharedListing(t *testing.T) {
	o := newOrigin()
	o.pageSize = 50
	for i := range 2000 {
		o.put(fmt.Sprintf("d/%05d", i), nil)
	}
	m := mount(t, o, nil)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			if got := len(names(t, m.path("d"))); got != 2000 {
				t.Errorf("%d names", got)
			}
		})
	}
	wg.Wait()
	if n := o.lists.Load(); n > 2000/50+2 {
		t.Errorf("%d LISTs", n)
	}
}

// Counts exclude deleted files and subtrees.
func TestCountsFollowTheOrigin(t *testing.T) {
	o := newOrigin()
	for i := range 20 {
		o.put(fmt.Sprintf("old/%d/f", i), []byte("0123456789"))
	}
	m := mount(t, o, nil)
	look := func() {
		t.Helper()
		for _, d := range names(t, m.dir) {
			for _, sub := range names(t, m.path(d)) {
				names(t, m.path(d+"/"+sub))
			}
		}
	}
	want := func(files, bytes int64, inodes uint64) {
		t.Helper()
		var st syscall.Statfs_t
		if err := syscall.Statfs(m.dir, &st); err != nil {
			t.Fatal(err)
		}
		if f, b := m.Listed(); f != files || b != bytes || st.Files-st.Ffree != inodes {
			t.Errorf("%d files of %d bytes, %d inodes; want %d of %d, %d", f, b, st.Files-st.Ffree, files, bytes, inodes)
		}
	}
	look()
	want(20, 200, 1+1+20+20)
	for i := range 20 {
		o.delete(fmt.Sprintf("old/%d/f", i))
	}
	for i := range 13 {
		o.put(fmt.Sprintf("new/%d/f", i), []byte("012"))
	}
	m.Invalidate(t.Context(), "")
	look()
	want(13, 39, 1+1+13+13)
	o.delete("new/1/f")
	o.put("new/2/f", []byte("changed"))
	m.Invalidate(t.Context(), "new/")
	look()
	want(12, 11*3+7, 1+1+12+12)
}

func TestOpenModeStatIsCurrent(t *testing.T) {
	o := newOrigin()
	m := mount(t, o, func(c *Config) { c.Consistency.Mode = namespace.ModeOpen })
	for size := range int64(5) {
		o.put("d/f", make([]byte, size))
		if info, err := os.Stat(m.path("d/f")); err != nil || info.Size() != size {
			t.Errorf("Stat = %v, %v; want size %d", info, err, size)
		}
		names(t, m.path("d"))
	}
}
