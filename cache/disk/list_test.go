package disk

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestEachMatchingOpensOnlySelectedSidecars(t *testing.T) {
	var opens atomic.Int64
	cfg := testConfig(t.TempDir())
	cfg.FS = &faultFS{FS: OS{}, fail: func(_ int, op, name string) error {
		if op == "open" && strings.HasSuffix(name, metaSuffix) {
			opens.Add(1)
		}
		return nil
	}}
	d := openDir(t, cfg)
	filter := &Filter{Match: func(id chunk.ObjectID) bool { return id[0]%4 == 0 }, AboveBytes: 2 * cfg.Geometry.BlockBytes}
	var want []string
	var maxOpens int64
	for i := range 60 {
		size := []int64{100, filter.AboveBytes, filter.AboveBytes + 1}[i%3]
		c := newContent(fmt.Sprint(i), int(size))
		c.store(t, d)
		for _, selected := range []bool{filter.Match(c.id), size > filter.AboveBytes} {
			if selected {
				want = append(want, fmt.Sprint(i))
				maxOpens++
			}
		}
	}
	want = slices.Compact(slices.Sorted(slices.Values(want)))
	opens.Store(0)
	var got []string
	err := d.EachMatching(t.Context(), filter, func(e Entry) error {
		got = append(got, e.Object.Key)
		return nil
	})
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) || opens.Load() > maxOpens {
		t.Errorf("visited %v with %d opens, %v; want %v with at most %d", got, opens.Load(), err, want, maxOpens)
	}
}

func TestOnlyAFailingDiskMakesAListingIncomplete(t *testing.T) {
	for err, want := range map[error]bool{
		ErrHung: true, syscall.EIO: true,
		nil: false, syscall.ENOENT: false, syscall.EISDIR: false, chunk.ErrCorrupt: false,
	} {
		if got := isReadFailure(err); got != want {
			t.Errorf("%v: got %t", err, got)
		}
	}
}

func TestEachMatchingDespiteFailedStatsAndStrayNames(t *testing.T) {
	cfg := testConfig(t.TempDir())
	cfg.FS = &faultFS{FS: OS{}, fail: func(_ int, op, _ string) error {
		if op == "fstatat" {
			return syscall.ENOMEM
		}
		return nil
	}}
	d := openDir(t, cfg)
	small := newContent("small", 2*testBlock)
	small.store(t, d)
	newContent("large", 3*testBlock).store(t, d)
	id := small.id.String()
	if err := os.WriteFile(filepath.Join(cfg.Path, objectsName, id[:2], "stray"+metaSuffix), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	matches := 0
	filter := &Filter{AboveBytes: 2 * testBlock, Match: func(id chunk.ObjectID) bool {
		matches++
		return id == small.id
	}}
	var got []string
	err := d.EachMatching(t.Context(), filter, func(e Entry) error {
		got = append(got, e.Object.Key)
		return nil
	})
	slices.Sort(got)
	if err != nil || !slices.Equal(got, []string{"large", "small"}) || matches != 2 {
		t.Errorf("visited %v after %d matches: %v", got, matches, err)
	}
}

func TestEachReportsObjectsInUse(t *testing.T) {
	d := openDir(t, testConfig(t.TempDir()))
	for _, key := range []string{"idle", "open", "lent"} {
		c := newContent(key, 2*testBlock)
		c.store(t, d)
		switch key {
		case "open":
			t.Cleanup(c.acquire(t, d).Release)
		case "lent":
			d.space.lend(c.id, c.obj, usage{}, false)
		}
	}
	inUse := make(map[string][]bool)
	err := d.Each(t.Context(), func(e Entry) error {
		inUse[e.Object.Key] = append(inUse[e.Object.Key], e.InUse)
		return nil
	})
	if err != nil || fmt.Sprint(inUse) != "map[idle:[false] lent:[true] open:[true]]" {
		t.Errorf("in use: %v, %v", inUse, err)
	}
}
