package dirlog

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse/tree"
)

func create(t testing.TB, dir string, now time.Time) *Store {
	t.Helper()
	s, err := Create(dir, "mount", "p/", now, Spill{}, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func put(t testing.TB, d *Dir, e tree.Entry, at time.Time) (uint32, bool) {
	t.Helper()
	index, changed, err := d.Put(e, at, d.Generation())
	if err != nil {
		t.Fatal(err)
	}
	return index, changed
}

func TestVersions(t *testing.T) {
	now := time.Now()
	s := create(t, t.TempDir(), now)
	d := s.Root()
	if d.Prefix != "p/" || d.ID != RootID {
		t.Fatalf("root: %+v", d)
	}
	one := tree.Entry{Name: "f", Kind: tree.File, Size: 10, ETag: "e1", ModTime: time.Unix(5, 6)}
	i, changed := put(t, d, one, now)
	if !changed || d.NodeID(i) != 1<<32 {
		t.Fatalf("first: %d, %v, id %x", i, changed, d.NodeID(i))
	}
	if j, changed := put(t, d, one, now.Add(time.Second)); j != i || changed {
		t.Errorf("repeated insert: %d, %v", j, changed)
	}
	if at := d.Verified(i); at.After(now.Add(time.Second)) || at.Before(now.Add(time.Second-TimeResolution)) {
		t.Errorf("verified %v after the start", at.Sub(now))
	}
	two := one
	two.ETag, two.Size = "e2", 20
	if j, changed := put(t, d, two, now); j != i || changed {
		t.Errorf("outdated response: %d, %v", j, changed)
	}
	j, changed := put(t, d, two, now.Add(2*time.Second))
	if !changed || j == i || d.Current(i) != j || !d.View(j, true).Replaces || s.Counts() != (Counts{Files: 1, Bytes: 20}) {
		t.Errorf("new version: %d, %v, current %d, %+v", j, changed, d.Current(i), s.Counts())
	}
	if e, _ := d.Entry(i); e != one {
		t.Errorf("the old record is %+v", e)
	}
	if err := d.Remove("f", now.Add(time.Second), d.Generation()); err != nil || d.Current(i) != j {
		t.Errorf("removed by outdated response: %v", err)
	}
	if err := d.Remove("f", now.Add(3*time.Second), d.Generation()); err != nil {
		t.Fatal(err)
	}
	if k, ok := d.Find("f"); !ok || !d.View(k, false).Deleted || s.Counts() != (Counts{}) {
		t.Errorf("gone: %d, %v", k, ok)
	}
	if err := d.Remove("never", now, d.Generation()); err != nil || d.Len() != 3 {
		t.Errorf("removing an unknown entry: %v, %d records", err, d.Len())
	}
	if k, changed := put(t, d, one, now.Add(4*time.Second)); !changed || d.Current(i) != k {
		t.Errorf("back again: %d, %v", k, changed)
	}
	invalidate(t, d, "f")
	if k, _ := d.Find("f"); !d.Verified(k).IsZero() {
		t.Error("still trusted")
	}
	blocked := d.Generation()
	invalidate(t, d, "other")
	if _, _, err := d.Put(one, now.Add(5*time.Second), blocked); err != nil || !d.Verified(d.Current(i)).IsZero() {
		t.Errorf("verified by a response from an earlier generation: %v", err)
	}
	if _, _, err := d.Put(one, now.Add(5*time.Second), d.Generation()); err != nil || d.Verified(d.Current(i)).IsZero() {
		t.Errorf("not trusted: %v", err)
	}
}

// A modelDir is the reference model of a Dir.
type modelDir struct {
	entries []tree.Entry
	gone    []bool
	newest  map[string]uint32
}

// TestRandomReopen compares random operations and restarts with a model.
func TestRandomReopen(t *testing.T) {
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	path, now := t.TempDir(), time.Now()
	s := create(t, path, now)
	models := map[uint64]*modelDir{RootID: {newest: map[string]uint32{}}}
	ids := []uint64{RootID}
	for step := range 20000 {
		id := ids[r.IntN(len(ids))]
		model, d := models[id], s.Known(id)
		now = now.Add(TimeResolution)
		e := tree.Entry{Name: fmt.Sprintf("%d%s", r.IntN(200), strings.Repeat("x", r.IntN(2)*r.IntN(240))), Kind: tree.File, Size: r.Int64N(3),
			ETag: []string{"", "0123456789abcdef0123456789abcdef", "0123456789ABCDEF0123456789abcdef", "multi-3"}[r.IntN(4)]}
		switch old, known := model.newest[e.Name]; {
		case r.IntN(4) == 0:
			if err := d.Remove(e.Name, now, d.Generation()); err != nil {
				t.Fatal(err)
			}
			if known && !model.gone[old] {
				model.newest[e.Name] = uint32(len(model.entries))
				model.entries, model.gone = append(model.entries, tree.Entry{Name: e.Name}), append(model.gone, true)
			}
		default:
			if r.IntN(10) == 0 {
				e = tree.Entry{Name: e.Name, Kind: tree.Dir}
			}
			index, changed := put(t, d, e, now)
			if same := known && !model.gone[old] && model.entries[old].SameVersion(e); changed == same {
				t.Fatalf("step %d: changed %v, known %v", step, changed, known)
			} else if !same {
				model.newest[e.Name] = uint32(len(model.entries))
				model.entries, model.gone = append(model.entries, e), append(model.gone, false)
			}
			if index != model.newest[e.Name] {
				t.Fatalf("step %d: index %d, want %d", step, index, model.newest[e.Name])
			}
			if r.IntN(2) == 0 { // may be a deleted directory
				index = uint32(r.IntN(len(model.entries)))
				e = model.entries[index]
			}
			if e.Kind == tree.Dir && len(ids) < 60 && r.IntN(9) == 0 && models[d.NodeID(index)] == nil {
				sub, err := s.DirOf(d.NodeID(index), d.Prefix+e.Name+"/")
				if err != nil {
					t.Fatal(err)
				}
				ids = append(ids, sub.ID)
				models[sub.ID] = &modelDir{newest: map[string]uint32{}}
			}
		}
		if step%100 != 0 {
		} else if want := existing(s, models, RootID); s.Counts() != want {
			t.Fatalf("step %d: counts %+v, want %+v", step, s.Counts(), want)
		}
		if step%7000 == 6999 {
			created, counts, records := s.Created(), s.Counts(), s.Records()
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			var err error
			s, err = openDir(path, "mount", now, Spill{}, func(err error) { t.Error(err) })
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			if !s.Created().Equal(created) || s.Counts() != counts || s.Records() != records {
				t.Errorf("reopened: created %v, %+v, %d records; want %v, %+v, %d", s.Created(), s.Counts(), s.Records(), created, counts, records)
			}
			compare(t, s, models)
		}
	}
	compare(t, s, models)
}

// existing returns the totals of a subtree.
func existing(s *Store, models map[uint64]*modelDir, id uint64) (c Counts) {
	model := models[id]
	if model == nil {
		return Counts{}
	}
	for _, i := range model.newest {
		switch e := model.entries[i]; {
		case model.gone[i]:
		case e.Kind == tree.Dir:
			c.Dirs++
			c.add(existing(s, models, s.Known(id).NodeID(i)), 1)
		default:
			c.add(Counts{Files: 1, Bytes: e.Size}, 1)
		}
	}
	return c
}

func compare(t *testing.T, s *Store, models map[uint64]*modelDir) {
	t.Helper()
	for id, model := range models {
		d := s.Known(id)
		if d == nil {
			t.Fatalf("directory %x is lost", id)
		}
		if int(d.Len()) != len(model.entries) {
			t.Fatalf("%d records, want %d", d.Len(), len(model.entries))
		}
		first := map[string]bool{}
		for i, want := range model.entries {
			got, gone := d.Entry(uint32(i))
			if gone != model.gone[i] || got.Name != want.Name || (!gone && got != want) {
				t.Fatalf("record %d: %+v, gone %v; want %+v", i, got, gone, want)
			}
			if v := d.View(uint32(i), false); v.Replaces != first[want.Name] {
				t.Fatalf("record %d of %q: replaces %v", i, want.Name, v.Replaces)
			}
			first[want.Name] = true
			if c := d.Current(uint32(i)); c != model.newest[want.Name] {
				t.Fatalf("newest of %q: %d, want %d", want.Name, c, model.newest[want.Name])
			}
			if owner, index := s.Owner(d.NodeID(uint32(i))); owner != d || index != uint32(i) {
				t.Fatalf("node ID %x resolves to the wrong record", d.NodeID(uint32(i)))
			}
		}
	}
}

func TestOpenErrors(t *testing.T) {
	now := time.Now()
	if _, err := openDir(t.TempDir(), "mount", now, Spill{}, func(err error) { t.Error(err) }); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("nothing there: %v", err)
	}
	path := t.TempDir()
	s := create(t, path, now)
	put(t, s.Root(), tree.Entry{Name: "f", Kind: tree.File}, now)
	if _, err := openDir(path, "another", now, Spill{}, func(err error) { t.Error(err) }); !errors.Is(err, ErrMismatch) {
		t.Errorf("another mount's: %v", err)
	}
	if owner, _ := s.Owner(1<<32 | 77); owner != nil {
		t.Error("an id that was never assigned has an owner")
	}
	if owner, _ := s.Owner(99 << 32); owner != nil {
		t.Error("a serial that was never assigned has an owner")
	}
}

func TestFullDisk(t *testing.T) {
	now := time.Now()
	full := filepath.Join(t.TempDir(), "full")
	if err := os.Mkdir(full, 0o700); err != nil {
		t.Fatal(err)
	}
	machinetest.Need(t, machinetest.Mount)
	if err := unix.Mount("tmpfs", full, "tmpfs", 0, "size=1500k"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(full, unix.MNT_DETACH) })
	for name, dir := range map[string]string{"filled": full, "no directory": "/proc/none"} {
		t.Run(name, func(t *testing.T) {
			var lost []error
			s, err := Create(dir, "mount", "", now, Spill{}, func(err error) { lost = append(lost, err) })
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			d := s.Root()
			const count = 50_000
			for i := range count {
				put(t, d, tree.Entry{Name: fmt.Sprint(i), Kind: tree.File, ETag: "0123456789abcdef0123456789abcdef"}, now)
			}
			for i := range count {
				if e, _ := d.Entry(uint32(i)); e.Name != fmt.Sprint(i) {
					t.Fatalf("entry %d: %+v", i, e)
				}
			}
			if len(lost) != 1 {
				t.Errorf("onLost called %d times: %v", len(lost), lost)
			}
		})
	}
}

// A partial last record is ignored and overwritten.
func TestKilledWhileWriting(t *testing.T) {
	now := time.Now()
	path := t.TempDir()
	s := create(t, path, now)
	for i := range 10 {
		put(t, s.Root(), tree.Entry{Name: fmt.Sprint("file", i), Kind: tree.File, ETag: "e"}, now)
	}
	copy(s.at(s.end)[4:], strings.Repeat("\xff", 100)) // everything but the length
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		s, err := openDir(path, "mount", now, Spill{}, func(err error) { t.Error(err) })
		if err != nil {
			t.Fatal(err)
		}
		if n := s.Root().Len(); n < 10 {
			t.Errorf("%d records", n)
		}
		put(t, s.Root(), tree.Entry{Name: "after", Kind: tree.File}, now)
		if e, gone := s.Root().Entry(10); e.Name != "after" || gone || e.ETag != "" {
			t.Errorf("record after: %+v", e)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func FuzzOpen(f *testing.F) {
	dir := f.TempDir()
	s, err := Create(dir, "m", "", time.Now(), Spill{}, func(err error) { f.Error(err) })
	if err != nil {
		f.Fatal(err)
	}
	id := s.Root().NodeID(0)
	_, _, _ = s.Root().Put(tree.Entry{Name: "d", Kind: tree.Dir}, time.Now(), 0)
	sub, _ := s.DirOf(id, "d/")
	_, _, _ = sub.Put(tree.Entry{Name: "f", Kind: tree.File, ETag: "0123456789abcdef0123456789abcdef"}, time.Now(), 0)
	seed := append([]byte(nil), s.at(0)[:s.end]...)
	_ = s.Close()
	f.Add(seed, uint16(0), byte(0))
	f.Fuzz(func(t *testing.T, log []byte, at uint16, with byte) {
		if len(log) > 1<<16 || len(log) == 0 {
			return
		}
		log = append([]byte(nil), log...)
		log[int(at)%len(log)] ^= with
		path := t.TempDir()
		name := filepath.Join(path, "names.log")
		if err := errors.Join(os.WriteFile(name, log, 0o600), os.Truncate(name, segmentBytes)); err != nil {
			t.Fatal(err)
		}
		s, err := openDir(path, "m", time.Now(), Spill{}, func(err error) { t.Error(err) })
		if err != nil {
			return
		}
		defer s.Close()
		for _, d := range s.AllDirs() {
			for i := range d.Len() {
				e, _ := d.Entry(i)
				if _, ok := d.Find(e.Name); !ok {
					t.Fatalf("%q is not found", e.Name)
				}
				d.Current(i)
			}
		}
		if _, _, err := s.Root().Put(tree.Entry{Name: "new", Kind: tree.File}, time.Now(), 0); err != nil {
			t.Fatal(err)
		}
	})
}

// BenchmarkMillionNames measures the heap used per name.
func BenchmarkMillionNames(b *testing.B) {
	for b.Loop() {
		now := time.Now()
		s := create(b, b.TempDir(), now)
		runtime.GC()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for i := range 1_000_000 {
			put(b, s.Root(), tree.Entry{Name: fmt.Sprintf("train-%09d.tar", i), Kind: tree.File, Size: 1 << 30, ETag: "0123456789abcdef0123456789abcdef"}, now)
		}
		runtime.GC()
		runtime.ReadMemStats(&after)
		b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/1e6, "heap-B/name")
		b.ReportMetric(float64(s.end)/1e6, "log-B/name")
		_ = s.Close()
	}
}

func TestSpillSurvivesRestart(t *testing.T) {
	now := time.Now()
	full := filepath.Join(t.TempDir(), "full")
	if err := os.Mkdir(full, 0o700); err != nil {
		t.Fatal(err)
	}
	machinetest.Need(t, machinetest.Mount)
	if err := unix.Mount("tmpfs", full, "tmpfs", 0, "size=1100k"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(full, unix.MNT_DETACH) })
	for name, dir := range map[string]string{"filled": full, "no directory": "/proc/none"} {
		t.Run(name, func(t *testing.T) {
			fd, err := unix.MemfdCreate("spill", unix.MFD_CLOEXEC)
			if err != nil {
				t.Fatal(err)
			}
			memory := os.NewFile(uintptr(fd), "spill")
			defer memory.Close()
			spill := Spill{File: memory, Offset: 8192}
			if err := memory.Truncate(spill.Offset); err != nil {
				t.Fatal(err)
			}
			reports := 0
			s, err := Create(dir, "mount", "", now, spill, func(error) { reports++ })
			if err != nil {
				t.Fatal(err)
			}
			const each = 30_000
			for generation := range 3 {
				for i := range each {
					put(t, s.Root(), tree.Entry{Name: fmt.Sprint(generation*each + i), Kind: tree.File, ETag: "e"}, now)
				}
				var log *os.File
				if f := s.File(); f != nil {
					again, err := unix.Dup(int(f.Fd()))
					if err != nil {
						t.Fatal(err)
					}
					log = os.NewFile(uintptr(again), f.Name())
				}
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				s, err = OpenFile(log, "mount", now, spill, func(err error) { t.Error(err) })
				if err != nil {
					t.Fatal(err)
				}
				if n := s.Root().Len(); n != uint32(each*(generation+1)) {
					t.Fatalf("generation %d: %d records", generation, n)
				}
			}
			for i := range 3 * each {
				if e, _ := s.Root().Entry(uint32(i)); e.Name != fmt.Sprint(i) {
					t.Fatalf("entry %d: %+v", i, e)
				}
			}
			if reports != 1 {
				t.Errorf("onLost called %d times", reports)
			}
			if err := s.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

func openDir(dir, identity string, now time.Time, spill Spill, onLost func(error)) (*Store, error) {
	f, err := os.OpenFile(filepath.Join(dir, "names.log"), os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("open directory log: %w", err)
	}
	return OpenFile(f, identity, now, spill, onLost)
}

// Entry returns a copy of the record at index.
func (d *Dir) Entry(index uint32) (e tree.Entry, gone bool) {
	v := d.View(index, true)
	e = tree.Entry{Name: string(v.Name), Kind: v.Kind, Size: v.Size, ETag: v.ETag}
	if v.ModTime != 0 {
		e.ModTime = time.Unix(0, v.ModTime)
	}
	return e, v.Deleted
}
