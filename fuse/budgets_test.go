package fuse

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/prefetch"
)

func limited(r budget.Resource, limit int64) *budget.Budget {
	b := budget.New()
	b.SetLimit(r, limit)
	return b
}

func asTenant(b *budget.Budget, tenant string) func(*Config) {
	return func(c *Config) {
		c.Budget = b
		c.Tenant = tenant
	}
}

// holdFiles opens a file until ENFILE and returns how often it succeeded.
func holdFiles(t *testing.T, m *testMount) int {
	for opened := 0; ; opened++ {
		fd, err := unix.Open(m.path("sub/s-000.tar"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err == unix.ENFILE {
			return opened
		}
		if err != nil {
			t.Fatalf("open with %d files open: %v", opened, err)
		}
		t.Cleanup(func() { unix.Close(fd) })
	}
}

// SEMANTICS C20: One tenant cannot use up a node's memory, because all of its mounts draw on one limited share. The
// other tenants keep enough memory to work, and the node stays within `--memory`.
func TestMountsOfATenantHaveOneShare(t *testing.T) {
	shorttest.Skip(t)
	const limit = 8 << 20
	b := limited(budget.Memory, limit)
	var greedy []*testMount
	for range 11 {
		m := mount(t, shards(1), asTenant(b, "greedy"))
		if err := unix.Stat(m.path("sub/s-000.tar"), new(unix.Stat_t)); err != nil {
			t.Fatal(err)
		}
		greedy = append(greedy, m)
	}
	done := make(chan int)
	for _, m := range greedy {
		go func() { done <- holdFiles(t, m) }()
	}
	held := 0
	for range greedy {
		held += <-done
	}
	other := holdFiles(t, mount(t, shards(1), asTenant(b, "other")))
	if held*handleBytes > limit/2 || other*handleBytes < limit/8 {
		t.Errorf("the greedy tenant holds %d files and the other %d", held, other)
	}
	if used, _ := b.Usage(budget.Memory); used > limit {
		t.Errorf("%d of %d bytes are charged", used, limit)
	}
}

func TestMountsAreCharged(t *testing.T) {
	limits := map[budget.Resource]int64{budget.Memory: 3 << 20, budget.Descriptors: 64, budget.Inodes: 32}
	for r, limit := range limits {
		b := limited(r, limit)
		origin := shards(1)
		cfg := Config{Metadata: origin, Data: origin, Buffers: kernel.NewBuffers(0), Budget: b, Tenant: "t"}
		var sessions []*Session
		var err error
		for err == nil && len(sessions) < 20 {
			cfg.StateDir = t.TempDir()
			var s *Session
			s, err = New(cfg)
			if err == nil {
				sessions = append(sessions, s)
			}
		}
		if !errors.Is(err, budget.ErrExhausted) || len(sessions) < 4 {
			t.Errorf("resource %d: %v after %d mounts", r, err, len(sessions))
		}
		for _, s := range sessions {
			_ = s.Close()
		}
		if used, _ := b.Usage(r); used != 0 {
			t.Errorf("resource %d: %d still charged", r, used)
		}
	}
}

// A lookup that waits for the origin can hold several goroutines, so a tenant's share must allow only a few.
// The others must not keep the mount from serving cached files.
func TestWaitingLookupsAreCharged(t *testing.T) {
	const limit, lookups, leastLookupBytes = 16 << 20, 200, 64 << 10
	origin := newOrigin()
	for i := range lookups {
		origin.put(fmt.Sprint(i), nil)
	}
	origin.put("cached", []byte("data"))
	m := mount(t, origin, asTenant(limited(budget.Memory, limit), "t"))
	cached, err := unix.Open(m.path("cached"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(cached)
	endOutage := origin.startOutage()
	var callers errgroup.Group
	for i := range lookups {
		callers.Go(func() error { return unix.Stat(m.path(fmt.Sprint(i)), new(unix.Stat_t)) })
	}
	for deadline := time.Now().Add(time.Minute); origin.blocked.Load() == 0 && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
	time.Sleep(300 * time.Millisecond) // lets further lookups arrive

	stacks := make([]byte, 16<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	waiting := bytes.Count(stacks, []byte("(*fileSystem).Lookup("))
	if waiting == 0 || waiting*leastLookupBytes > limit/2 {
		t.Errorf("%d lookups wait at once within a budget of %d bytes", waiting, limit)
	}
	rescue := time.AfterFunc(10*time.Second, endOutage)
	if _, err := unix.Read(cached, make([]byte, 4)); err != nil || !rescue.Stop() {
		t.Errorf("a read failed, or waited for the lookups: %v", err)
	}
	endOutage()
	if err := callers.Wait(); err != nil {
		t.Error(err)
	}
}

func TestNamesAreCharged(t *testing.T) {
	b := limited(budget.Memory, 1<<20)
	m := mount(t, shards(1), asTenant(b, "t"))
	b.SetLimit(budget.Memory, 1)
	if err := unix.Stat(m.path("sub/s-000.tar"), new(unix.Stat_t)); err != unix.ENOMEM {
		t.Errorf("stat without memory = %v, want ENOMEM", err)
	}
	b.SetLimit(budget.Memory, 1<<20)
	if err := unix.Stat(m.path("sub/s-000.tar"), new(unix.Stat_t)); err != nil {
		t.Error(err)
	}
}

// Beyond its share of descriptors, a tenant's open files stay readable but keep no object open.
func TestOpenFilesHoldOnlyTheirShareOfObjects(t *testing.T) {
	const limit, files, size = 256, 200, 2 * maxSmallFileBytes
	b := limited(budget.Descriptors, limit)
	holdAll := func(tenant string) (held int64) {
		origin := newOrigin()
		for i := range files {
			origin.putSized(fmt.Sprint(i), size)
		}
		m := mount(t, origin, func(c *Config) {
			asTenant(b, tenant)(c)
			c.Prefetch = prefetch.Random
		})
		for i := range 2 * files {
			fd, err := unix.Open(m.path(fmt.Sprint(i/2)), unix.O_RDONLY|unix.O_CLOEXEC, 0)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { unix.Close(fd) })
			last := make([]byte, 1)
			if _, err := unix.Pread(fd, last, size-1); err != nil || last[0] != byteAt(size-1) {
				t.Fatalf("file %d of %s: read %v, %v", i/2, tenant, last, err)
			}
		}
		return origin.openFiles.Load() / 2
	}
	greedy := holdAll("greedy")
	other := holdAll("other")
	if greedy*objectDescriptors > limit/2 || other*objectDescriptors < limit/8 {
		t.Errorf("the greedy tenant holds %d objects and the other %d", greedy, other)
	}
}
