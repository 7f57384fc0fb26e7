package writable_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/fuse/writable"
	"github.com/shardwell/shardwell/fuse/writable/pattern"
)

const killedRewrite = `os.write(os.open("f", os.O_WRONLY|os.O_CREAT|os.O_TRUNC), b"torn"); os.kill(os.getpid(), 9)`

// wantCopies checks the content of the files in the hidden directory that match glob, oldest first.
func (m *mount) wantCopies(glob string, want ...string) {
	m.Helper()
	names, _ := filepath.Glob(m.origin + writable.UnsavedDir + "/" + glob)
	var got []string
	for _, name := range names {
		data, err := os.ReadFile(name)
		m.ok(err)
		got = append(got, string(data))
	}
	if !slices.Equal(got, want) {
		m.Errorf("%s has %q, want %q", glob, got, want)
	}
}

// After random changes and a kill, the origin must have the same content as a local file would. The previous version
// must survive, either as the start of the file or in a copy.
func TestKillDestroysNoStoredByte(t *testing.T) {
	m := newMount(t)
	t.Log("seed", *seed)
	m.ok(m.python(`import random
from pathlib import Path
disk, origin = map(Path, sys.argv[2:])
for name in map(str, range(50)):
    old = b"stored " + name.encode()
    for root in disk, origin: (root / name).write_bytes(old)
    for root in disk, Path("."):
        if os.fork() == 0:
            random.seed(sys.argv[1] + name)
            fd = os.open(root / name, os.O_WRONLY | random.choice([0, 0, os.O_TRUNC, os.O_APPEND]))
            for _ in range(random.randint(1, 3)):
                if random.random() < 0.3: os.ftruncate(fd, random.randrange(20))
                os.pwrite(fd, random.choice([b"TEXT", bytes(2)]), random.randrange(20))
            os.kill(os.getpid(), 9)
        os.wait()
    new = (origin / name).read_bytes()
    assert new == (disk / name).read_bytes(), (name, new)
    copies = [copy.read_bytes() for copy in origin.glob(".shardwell-unsaved/previous-*Z-" + name + ".bak")]
    assert copies == [old] or new.startswith(old), (name, new, copies)`, fmt.Sprint(*seed), t.TempDir(), m.origin).Run())
	if failure := m.sync(); failure != "" {
		t.Error(failure)
	}
}

// No later command would remove the temporary file of a killed get, because its name is random.
func TestKilledGetLeavesNothing(t *testing.T) {
	m := newMount(t)
	m.ok(m.python(`if os.fork() == 0:
    os.write(os.open("f.shardwell-part", os.O_WRONLY | os.O_CREAT), b"torn")
    os.kill(os.getpid(), 9)
os.wait()`).Run())
	if failure := m.sync(); failure != "" {
		t.Error(failure)
	}
	if left, err := os.ReadDir(m.origin); err != nil || len(left) > 0 {
		t.Errorf("the origin has %v, %v", left, err)
	}
}

// A child is killed while its parent, which has written too, holds the file. The parent then dies or exits.
func TestKillOfOneOfTwoAuthorsKeepsPreviousVersion(t *testing.T) {
	for _, end := range []string{"os.kill(os.getpid(), 9)", "os.close(1)"} {
		m := newMount(t)
		m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
		_ = m.python(`os.close(1)
assert os.open("f", os.O_WRONLY|os.O_TRUNC) == 1
os.write(1, b"header ")
if os.fork() == 0:
    os.write(1, b"torn")
    os.kill(os.getpid(), 9)
os.wait()
` + end).Run()
		m.wantStored("f", "header torn")
		m.wantCopies("previous-*", "good")
	}
}

func TestOnlyOldCopiesAreTrimmed(t *testing.T) {
	m := newMount(t)
	hidden := m.origin + writable.UnsavedDir
	m.ok(os.Mkdir(hidden, 0o700))
	for i := range 260 {
		for name, age := range map[string]time.Duration{"old": 49 * time.Hour, "recent": 23 * time.Hour} {
			at := time.Now().Add(-age).UTC().Format("20060102T150405")
			m.ok(os.WriteFile(fmt.Sprint(hidden, "/previous-", at, ".", i, name), nil, 0o600))
		}
	}
	m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
	_ = m.python(killedRewrite).Run()
	_ = m.python(killedWriter).Run()
	m.sync()
	m.wantCopies("*-f.bak", "good")
	m.wantCopies("*old", make([]string, 256)...)
	m.wantCopies("*recent", make([]string, 260)...)
}

func TestCrashLoopKeepsFirstAndLatestCopies(t *testing.T) {
	m := newMount(t)
	m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
	m.ok(m.python(`from pathlib import Path
made = {}  # by day, because the test may run at midnight
for run in range(20):
    if os.fork() == 0:
        os.write(os.open("f", os.O_WRONLY|os.O_TRUNC), b"run %d" % run)
        os.kill(os.getpid(), 9)
    os.wait()
    copies = sorted(Path(sys.argv[1]).iterdir())
    made.setdefault(copies[-1].name[:len("previous-20260101")], []).append(copies[-1])
assert copies == [copy for day in made.values() for copy in day[:1] + day[1:][-7:]], copies
assert (copies[0].read_text(), copies[-1].read_text()) == ("good", "run 18")`, m.origin+writable.UnsavedDir).Run())
}

func TestPreviousVersionStaysWithoutCopy(t *testing.T) {
	for name, program := range map[string]string{
		"file": killedRewrite,
		"log":  "os.close(1); " + killedRewrite,
		"survivor": `fd = os.open("f", os.O_WRONLY)
os.write(fd, b"G")
if os.fork() == 0:
    os.write(fd, b"torn")
    os.kill(os.getpid(), 9)
os.wait()`,
	} {
		t.Run(name, func(t *testing.T) {
			m := newMount(t)
			m.ok(os.WriteFile(m.origin+writable.UnsavedDir, nil, 0o644))
			m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
			_ = m.python(program).Run()
			failure := m.sync()
			m.wantStored("f", "good")
			if kept, _ := m.area.TrimUnsaved(); len(kept) != 1 || !strings.Contains(failure, kept[0].Path) {
				t.Errorf("sync reports %q, and the disk has %v", failure, kept)
			}
		})
	}
}

// A parent truncates a file for its child, which is killed before its first byte.
func TestKillBeforeFirstByte(t *testing.T) {
	for _, c := range []struct {
		name, steps, want string
		copies            []string
		notices           int
	}{
		{"model", "kill()", "good", nil, 0},
		{"model", "os.close(fd); kill()", "", []string{"good"}, 0},
		{"model", "kill(); os.write(fd, b'new')", "new", nil, 0},
		{"f", "kill()", "", []string{"good"}, 1},
		{"f", "kill(); os.write(fd, b'new')", "new", nil, 0},
	} {
		t.Run(c.name+" "+c.steps, func(t *testing.T) {
			m := newMount(t)
			m.ok(os.WriteFile(m.origin+c.name, []byte("good"), 0o644))
			m.ok(m.python(`fd = os.open(sys.argv[1], os.O_WRONLY|os.O_TRUNC)
child = os.fork()
if child == 0: threading.Event().wait()
def kill():
    os.kill(child, 9)
    os.wait()
`+c.steps, c.name).Run())
			m.wantStored(c.name, c.want)
			m.wantCopies("previous-*", c.copies...)
			if got := m.session.Notices(); len(got) != c.notices {
				t.Errorf("notices = %q, want %d", got, c.notices)
			}
		})
	}
}

const killedTruncation = `os.open("f", os.O_WRONLY|os.O_TRUNC); os.kill(os.getpid(), 9)`

func TestKilledTruncationOfSharedFile(t *testing.T) {
	const start = `fd = os.open("f", os.O_WRONLY|os.O_APPEND)
os.write(fd, b"erased")
if os.fork() == 0: ` + killedTruncation + `
os.wait()
`
	m := newMount(t)
	m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
	m.ok(m.python(start + `try: os.close(fd)
except OSError: sys.exit()
sys.exit("the close has succeeded without storing the file")`).Run())
	m.wantStored("f", "good")
	m.ok(m.python(start + `os.write(fd, b"new")`).Run())
	m.wantStored("f", "new")
	m.wantCopies("previous-*", "good")
}

func TestRenameOfTornFileKeepsPreviousVersion(t *testing.T) {
	m := newMount(t)
	m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
	m.ok(m.python(`fd = os.open("f", os.O_WRONLY)
os.write(fd, b"to")
if os.fork() == 0:
    os.write(fd, b"rn")
    os.kill(os.getpid(), 9)
os.wait()
os.rename("f", "g")`).Run())
	m.wantStored("g", "torn")
	m.wantCopies("previous-*", "good")
}

// A job is killed during an outage. The restarted job truncates the file and is killed before it writes. The stored
// version must stay, and the first job's data must be set aside.
func TestTruncationSetsPendingUploadAside(t *testing.T) {
	m := newMount(t)
	m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
	m.setFault(deny)
	_ = m.python(killedRewrite).Run()
	_ = m.python(killedTruncation).Run()
	m.fault.Store(nil)
	if failure := m.sync(); !strings.Contains(failure, `"f" was set aside`) {
		t.Errorf("sync reports %q", failure)
	}
	m.wantStored("f", "good")
	m.wantCopies("*.killed", "torn")
}

func TestKilledWriterWaitsForSlowUpload(t *testing.T) {
	shorttest.Skip(t)
	m := newMount(t)
	m.setFault(func(ctx context.Context) error { return backoff.Sleep(ctx, kernel.ExitGrace+2*time.Second) })
	_ = m.python(`os.pwrite(os.open("f", os.O_WRONLY|os.O_CREAT), bytes(1), 30 << 20); os.kill(os.getpid(), 9)`).Run()
	m.wantStored("f", string(make([]byte, 30<<20+1)))
}

func TestKillDuringHealthyCloseStores(t *testing.T) {
	m := newMount(t)
	m.setFault(func(ctx context.Context) error {
		if m.stores.Load() == 1 {
			<-ctx.Done()
		}
		return ctx.Err()
	})
	job := m.python(`with open("f", "wb") as f: f.write(bytes(1))`)
	m.ok(job.Start())
	m.until("close stores", func() bool { return m.stores.Load() == 1 })
	m.ok(job.Process.Kill())
	_ = job.Wait()
	m.wantStored("f", "\x00")
}

// Frequent progress queries make the log timer notice the kill before the close does.
func TestKillDuringFailingCloseAbandons(t *testing.T) {
	m := newMount(t)
	m.setFault(deny)
	job := m.python(`with open("f", "wb") as f: f.write(bytes(1))`)
	m.ok(job.Start())
	m.until("close waits", func() bool { return m.session.Waiting().Files == 1 })
	stop := backoff.Every(t.Context(), time.Millisecond, func(context.Context) { m.progress("") })
	m.ok(job.Process.Kill())
	_ = job.Wait()
	stop()
	m.fault.Store(nil)
	m.sync()
	m.wantStored("f", "")
	m.wantCopies("*.killed", "\x00")
}

// A restarted job opens the file before the killed job's data is uploaded, on the same mount or on another one. It
// closes the file afterwards, and its version must win.
func TestSuccessorReplacesLateUpload(t *testing.T) {
	for _, isElsewhere := range []bool{false, true} {
		m := newMount(t)
		next, copies := m, []string{"good"}
		if isElsewhere {
			next = mountOrigin(t, m.origin, pattern.None)
			copies = append(copies, "torn")
		}
		m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
		m.setFault(deny)
		_ = m.python(killedRewrite).Run()
		job := next.python(`with open("f", "wb", 0) as f: f.write(b"complete!"); sys.stdin.read()`)
		stdin, err := job.StdinPipe()
		m.ok(err)
		m.ok(job.Start())
		m.until("the successor has written", func() bool { return next.area.Stats.Bytes.Load() == 9 })
		m.fault.Store(nil)
		if isElsewhere {
			m.sync()
			m.wantStored("f", "torn")
		}
		m.ok(stdin.Close())
		m.ok(job.Wait())
		m.wantStored("f", "complete!")
		m.wantCopies("previous-*", copies...)
	}
}

func TestNotices(t *testing.T) {
	m := newMount(t)
	m.ok(m.python(`import contextlib, mmap
for name, mode in 12 * [("metrics.jsonl", "a"), ("events", "a"), ("latest", "w+")]:
    with open(name, mode) as f: f.write("0123456789")
with contextlib.suppress(OSError): os.mkfifo("fifo")
with contextlib.suppress(OSError): os.link("latest", "hard")
with contextlib.suppress(OSError), open("array", "w+b") as f:
    f.truncate(100)
    mmap.mmap(f.fileno(), 100)`).Run())
	want := []string{
		`"metrics.jsonl" was reopened and uploaded again 11 times, 770 bytes in all: keep it open, or add`,
		`a shared writable mapping (mmap) may have been refused for "array": see https://`,
		`link was refused for "hard": see https://`, `mknod was refused for "fifo": see https://`,
	}
	m.until("the handles are released", func() bool { return m.session.Stats().OpenFiles.Load() == 0 })
	if got := m.session.Notices(); !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("notices = %q", got)
	}
}

// The closing process may have opened the file for a child that was killed before it wrote.
func TestEmptiedFileKeepsPreviousVersion(t *testing.T) {
	m := newMount(t)
	m.ok(os.WriteFile(m.origin+"f", []byte("good"), 0o644))
	m.ok(m.python(`os.close(os.open("f", os.O_WRONLY|os.O_TRUNC))`).Run())
	m.wantStored("f", "")
	m.wantCopies("previous-*", "good")
}
