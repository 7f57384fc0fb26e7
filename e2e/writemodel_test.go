package e2e_test

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

// A fileTree applies random operations to a directory. Equal seeds give equal operations.
type fileTree struct {
	root string
	rng  *rand.Rand
	open *os.File // may be nil
}

func (t *fileTree) name() string {
	dirs := []string{"", "", "d/", "e/", "d/e/"}
	return dirs[t.rng.IntN(len(dirs))] + string(rune('a'+t.rng.IntN(2)))
}

func (t *fileTree) dir() string { return []string{"d", "e", "d/e", "e/e"}[t.rng.IntN(4)] }

func (t *fileTree) close() error {
	defer func() { t.open = nil }()
	if t.open == nil {
		return nil
	}
	return t.open.Close()
}

// step performs one operation and describes it with its result.
func (t *fileTree) step() string {
	name, other, size := t.name(), t.name(), t.rng.Int64N(1<<t.rng.IntN(20))
	data := []byte(randomText(int(size)))
	var err error
	ops := []string{"open", "open", "save", "write", "pwrite", "ftruncate", "truncate", "fsync", "read", "pread",
		"unlink", "rename", "rename", "mkdir", "rmdir", "rename-dir", "symlink", "symlink", "readlink"}
	op := ops[t.rng.IntN(len(ops))]
	switch op {
	case "open":
		flags := []int{0, os.O_TRUNC, os.O_APPEND, os.O_EXCL}[t.rng.IntN(4)]
		err = t.close()
		if err == nil {
			t.open, err = os.OpenFile(t.root+name, os.O_RDWR|os.O_CREATE|flags, 0o644)
		}
		if err == nil { // an unmodified file may become stale when it is unlinked
			_, err = t.open.WriteString("x")
		}
	case "save":
		err = os.WriteFile(t.root+name, data, 0o644)
	case "write":
		_, err = t.open.Write(data)
	case "pwrite":
		_, err = t.open.WriteAt(data, t.rng.Int64N(1<<19))
	case "ftruncate":
		err = t.open.Truncate(size)
	case "truncate":
		err = os.Truncate(t.root+name, size)
	case "fsync":
		err = t.open.Sync()
	case "read":
		data, err = os.ReadFile(t.root + name)
	case "pread":
		data, err = io.ReadAll(io.NewSectionReader(t.open, size, 1<<20))
	case "unlink":
		err = syscall.Unlink(t.root + name)
	case "rename":
		err = syscall.Rename(t.root+name, t.root+other)
	case "symlink": // any of these names can be a file, a directory, a link or missing
		name = []string{name, name, t.dir()}[t.rng.IntN(3)]
		other = []string{other, t.dir()}[t.rng.IntN(2)]
		err = os.Symlink(other, t.root+name)
	case "readlink":
		other, err = os.Readlink(t.root + name)
	case "mkdir":
		name = t.dir()
		err = os.Mkdir(t.root+name, 0o755)
	case "rmdir":
		name = t.dir()
		err = syscall.Rmdir(t.root + name)
	case "rename-dir":
		name, other = t.dir(), t.dir()
		err = syscall.Rename(t.root+name, t.root+other)
	}
	errno, _ := errors.AsType[syscall.Errno](err)
	if op == "rename-dir" && errno == syscall.EEXIST { // POSIX allows either
		errno = syscall.ENOTEMPTY
	}
	return fmt.Sprint(op, " ", name, " ", other, " ", len(data), crc32.ChecksumIEEE(data), errno)
}

// contents returns the files under root. Directory names end in a slash, and those of links in "@".
func (w writeTest) contents(root string) map[string]string {
	all := make(map[string]string)
	w.ok(fs.WalkDir(os.DirFS(root), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			all[name+"/"] = ""
			return err
		}
		if e.Type() == fs.ModeSymlink {
			all[name+"@"], err = os.Readlink(root + name)
			return err
		}
		data, err := os.ReadFile(root + name)
		all[name] = string(data)
		return err
	}))
	return all
}

// SEMANTICS D1: When `fsync` or a writer's last `close` succeeds, the whole file is stored under its name, whichever
// flags it was opened with. With the default durability, `rename`, `unlink`, `mkdir` and `rmdir` also take effect at
// the origin before they return.
func testRandomOperations(w writeTest, stored func(name string) string) {
	model := fileTree{root: w.TempDir() + "/", rng: rand.New(rand.NewPCG(seed, 0))}
	mounted := fileTree{rng: rand.New(rand.NewPCG(seed, 0))}
	defer func() { w.ok(errors.Join(model.close(), mounted.close())) }()
	for round := range 10 {
		mounted.root = []string{w.a, w.b}[round%2]
		var history []string
		for range 40 {
			want := model.step()
			if got := mounted.step(); got != want {
				w.Fatalf("round %d: got %q, want %q, after %q", round, got, want, history)
			}
			history = append(history, want)
		}
		w.ok(errors.Join(model.close(), mounted.close()))
		_, err := w.c.Nodes[0].Command("sync", mounted.root) // for appends
		w.ok(err)
		want := w.contents(model.root)
		for _, root := range []string{w.a, w.b} {
			if got := w.contents(root); !maps.Equal(got, want) {
				w.Fatalf("round %d: %s has %.8q, want %.8q, after %q", round, root, got, want, history)
			}
		}
		w.sync()
		for name, content := range want {
			name, isLink := strings.CutSuffix(name, "@")
			if isLink {
				content = linkContent(content)
			}
			if name[len(name)-1] != '/' && stored(name) != content {
				w.Fatalf("round %d: %s differs at the origin after %q", round, name, history)
			}
		}
	}
}

// Writers replace their files and rename their directories while other threads look them up.
func testConcurrentWriters(w writeTest) {
	var writers, readers sync.WaitGroup
	var done atomic.Bool
	for i, root := range []string{w.a, w.a, w.a, w.b} {
		dir := fmt.Sprint(root, i)
		readers.Go(func() {
			for !done.Load() {
				_, _ = os.Stat(dir + "/temp") // any result is possible
				_, _ = os.ReadFile(dir + "/f")
			}
		})
		writers.Go(func() {
			err := os.Mkdir(dir, 0o755)
			for step := range 8 {
				err = errors.Join(err, os.WriteFile(dir+"/temp", fmt.Append(nil, i, step), 0o644), os.Rename(dir+"/temp", dir+"/f"))
			}
			err = errors.Join(err, os.Rename(dir, dir+"-done"))
			if err != nil {
				w.Error(err)
			}
		})
	}
	writers.Wait()
	done.Store(true)
	readers.Wait()
	for i := range 4 {
		w.want(fmt.Sprint(i, "-done/f"), fmt.Sprint(i, 7))
	}
}
