package nextfile

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/budget"
	"github.com/shardwell/shardwell/base/budget/budgettest"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/namespace"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

type nopFile struct{}

func (nopFile) Prefetch(int64, int64) {}
func (nopFile) CachedBytes() int64    { return 0 }
func (nopFile) Close()                {}

// newPrefetcher returns a Prefetcher for the files sub/s-000.tar, sub/s-001.tar, ...
// and a map that counts origin requests for missing files.
func newPrefetcher(shards, files int) (*Prefetcher, map[string]int) {
	absent := make(map[string]int)
	var mu sync.Mutex
	resolve := func(_ context.Context, path string, effort namespace.Effort) (chunk.Object, error) {
		var i int
		if _, err := fmt.Sscanf(path, "sub/s-%d.tar", &i); err == nil && i < shards {
			return chunk.Object{Key: path, Size: 100}, nil
		}
		if effort != namespace.QueryNever {
			mu.Lock()
			defer mu.Unlock()
			absent[path]++
		}
		return chunk.Object{}, objstore.ErrNotExist
	}
	open := func(chunk.Object) (File, error) { return nopFile{}, nil }
	return New(Config{Files: files, Bytes: 1 << 30, Resolve: resolve, Open: open, Started: new(atomic.Int64)}), absent
}

// Predictions past the end of a series cause few origin requests.
func TestWrongPredictionsAreBounded(t *testing.T) {
	x, absent := newPrefetcher(80, 4)
	now := time.Now()
	read := func(process uint32, shard int) {
		path := fmt.Sprintf("sub/s-%03d.tar", shard)
		for _, thread := range []uint32{0, process} {
			x.record(event{path: path, thread: thread}, now)
			x.reconcile(t.Context(), now)
		}
	}
	want := func(when string, most int) {
		t.Helper()
		requests := 0
		for key, times := range absent {
			requests += times
			if times > 1 {
				t.Errorf("%s: %s was requested %d times", when, key, times)
			}
		}
		if requests > most {
			t.Errorf("%s: %d requests for missing files: %v", when, requests, absent)
		}
		clear(absent)
	}
	const fakeThread = 1 << 30 // above any real thread ID
	for i := range 80 {
		read(fakeThread, i)
	}
	want("one reader", 1)
	for epoch := range 2 {
		for i := range 80 {
			read(fakeThread+1, i)
		}
		want(fmt.Sprintf("epoch %d, soon after", epoch), 0)
	}
	now = now.Add(minMissingTTL + time.Second)
	for i := range 80 {
		read(fakeThread, i)
	}
	want("later", 1)
	now = now.Add(minMissingTTL + time.Second)
	for i := range 80 { // 16 workers reach the end together
		read(fakeThread+100+uint32(i%16), i)
	}
	want("workers", maxMisses)
	if n := x.cfg.Started.Load(); n < 79 {
		t.Errorf("%d files were fetched before they were opened", n)
	}
}

// Plans are evicted in LRU order to bound memory.
func TestPlansShareMemoryLimit(t *testing.T) {
	shorttest.Skip(t)
	x := New(Config{Files: 1})
	long := make([]string, 1000)
	for i := range long {
		long[i] = fmt.Sprintf("%d-%s", i, strings.Repeat("x", 4000))
	}
	for i := range 100 {
		if err := x.Submit(0, fmt.Sprint(i), false, "", long); err != nil {
			t.Fatal(err)
		}
	}
	if n := x.planBytes(); n > maxPlansBytes || n < maxPlansBytes/2 {
		t.Errorf("plans take %d bytes", n)
	}
	if x.plans[planKey{0, "99"}] == nil || x.plans[planKey{0, "0"}] != nil {
		t.Error("plans were not evicted in LRU order")
	}
	for i := range 2 * maxPlans {
		if err := x.Submit(0, fmt.Sprint("short ", i), false, "", []string{"a"}); err != nil {
			t.Fatal(err)
		}
	}
	if len(x.plans) > maxPlans {
		t.Errorf("%d plans are kept", len(x.plans))
	}
}

// Slightly reordered reads keep running prefetches; unrelated reads cancel them.
func TestReorderedReadsKeepPrefetches(t *testing.T) {
	x, _ := newPrefetcher(60, 3)
	const fakeThread = 1 << 30 // above any real thread ID
	for _, step := range []struct {
		shard int
		held  string
	}{
		{0, ""}, {1, ""}, {2, "3 4 5"}, {4, "3 5"}, {3, "5"}, {5, ""}, {6, ""}, {7, "8 9 10"},
		{20, "8 9 10"}, {41, "8 9 10"}, {33, "8 9 10"}, {50, ""},
	} {
		path := fmt.Sprintf("sub/s-%03d.tar", step.shard)
		for _, thread := range []uint32{0, fakeThread} {
			x.record(event{path: path, thread: thread}, time.Now())
			x.reconcile(t.Context(), time.Now())
		}
		var held []string
		for i := range 60 {
			if x.held[fmt.Sprintf("sub/s-%03d.tar", i)] != nil {
				held = append(held, fmt.Sprint(i))
			}
		}
		if got := strings.Join(held, " "); got != step.held {
			t.Errorf("after %d: %q are held, want %q", step.shard, got, step.held)
		}
	}
}

// reconcile terminates even if more files are missing than it can remember.
func TestPlansOfMissingFilesTerminate(t *testing.T) {
	x, _ := newPrefetcher(1, 256)
	for label := range 20 {
		names := make([]string, 256)
		for i := range names {
			names[i] = fmt.Sprintf("none-%d-%d", label, i)
		}
		if err := x.Submit(0, fmt.Sprint(label), false, "", names); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for range 20 {
		x.reconcile(ctx, time.Now())
	}
	if ctx.Err() != nil {
		t.Error("still looking after 30 s")
	}
}

func TestSequencesShareNodeBudget(t *testing.T) {
	node := budgettest.Group(budget.Memory, 16<<10)
	now := time.Now()
	for range 2 { // expiry returns the share of the first mount
		x, peak := New(Config{Files: 2, Sequences: node.Account(budget.Memory)}), 0
		for i := range 20 {
			x.record(event{path: strings.Repeat("a", i+1), thread: 1}, now)
			peak = max(peak, len(x.sequences))
		}
		if peak != 4 {
			t.Errorf("tracked up to %d sequences, want 4", peak)
		}
		x.expire(now.Add(2 * idleTimeout))
	}
}
