package e2e_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// restart kills the first node and starts it again.
func (w writeTest) restart() {
	w.Helper()
	w.ok(w.c.Nodes[0].Crash())
	w.ok(w.c.Nodes[0].Start())
}

// upgrade stops the first node in an orderly way and starts it again.
func (w writeTest) upgrade() {
	w.Helper()
	w.ok(w.c.Nodes[0].Stop())
	w.ok(w.c.Nodes[0].Start())
}

func (w writeTest) stagingFiles() []string {
	names, err := filepath.Glob(w.c.Nodes[0].CacheDir + "/open/*")
	w.ok(err)
	return names
}

func (w writeTest) wantNoStagingFiles() {
	w.Helper()
	eventually(w.T, time.Minute, "staging files are removed", func() (bool, string) {
		names := w.stagingFiles()
		return len(names) == 0, fmt.Sprint(names)
	})
}

// python runs a program in the first mount.
func (w writeTest) python(program string) error {
	_, err := command(w.T, 2*time.Minute, "python3", "-c", fmt.Sprintf("import os; os.chdir(%q)\n%s", w.a, program))
	return err
}

// pausedAt runs a program, and calls during while the program is in pause(). The descriptors belong to
// a child, because this process would close its copies when it starts a daemon, and that needs one.
func (w writeTest) pausedAt(program string, during func()) error {
	w.Helper()
	marker := w.TempDir() + "/paused"
	result := make(chan error, 1)
	go func() {
		result <- w.python(fmt.Sprintf(`import time
def pause():
    open(%[1]q, "w").close()
    while os.path.exists(%[1]q): time.sleep(0.01)
%s`, marker, program))
	}()
	eventually(w.T, time.Minute, "the program pauses", func() (bool, string) {
		_, err := os.Stat(marker)
		return err == nil || len(result) > 0, ""
	})
	if len(result) > 0 {
		w.Fatalf("the program exited early: %v", <-result)
	}
	during()
	w.ok(os.Remove(marker))
	return <-result
}

// SEMANTICS D5: If `shardwell-keeper` is running, open files and their locks survive a kill, restart or upgrade of
// the daemon. Calls in progress, including a directory rename, block until the next daemon completes them.
func TestOpenFiles(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	for name, test := range map[string]func(writeTest){
		"shared": testSharedFiles, "locks": testLocks, "logs": testLogsAtKill, "sync": testSynchronousWrites,
		"restart": testOpenFilesAtRestart, "killed": testFilesAtKill, "late": testLateUpload,
	} {
		t.Run(name, func(t *testing.T) { test(newWriteTest(t, c)) })
		t.Run(name+"-peer", func(t *testing.T) { test(newWriteTest(t, c, peerDurability)) })
	}
	for name, test := range map[string]func(writeTest){
		"periodic": testPeriodicLog, "shared-failure": testFailedStoreOfSharedFile, "lost-disk": testLostStagingFile,
		"lost-response": testStoreWithLostResponse,
	} {
		t.Run(name, func(t *testing.T) { test(newWriteTest(t, c)) })
	}
}

// SEMANTICS D31: Processes on the same mount share a file's content and its `flock` and `fcntl` locks, as on a local
// disk. If one writer is killed, a surviving writer can still finish and close the file.
func testSharedFiles(w writeTest) {
	w.ok(w.python(`f = open("inherited", "wb", buffering=0)
f.write(b"parent ")
if os.fork() == 0:
    f.write(b"child ")
    os.kill(os.getpid(), 9)
os.wait()
f.write(b"parent")
f.close()`))
	w.want("inherited", "parent child parent")
	w.ok(w.shell(`exec 3<>opened; printf first >&3; sh -c 'exec 3<>opened; printf F >&3; kill -KILL $$'; true`))
	w.want("opened", "First")
	w.ok(w.shell(`for rank in 1 2 3 4; do (for i in $(seq 50); do printf x; done >>ranks) & done; wait`))
	w.want("ranks", strings.Repeat("x", 200))

	w = w.with("--atomic-files=checkpoint")
	w.save(w.a+"checkpoint", "good")
	if w.shell(`exec 3>checkpoint; printf partial >&3; touch checkpoint; kill -KILL $$`) == nil {
		w.Error("the writer was not killed")
	}
	w.want("checkpoint", "good")
}

func testLocks(w writeTest) {
	w.ok(w.python(`import fcntl, sqlite3
def rank():
    for _ in range(3):
        with open("lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            with open("count") as f: count = int(f.read())
            with open("count", "w") as f: f.write(str(count + 1))
        with sqlite3.connect("db", timeout=100) as db: db.execute("insert into t values (1)")
with open("count", "w") as f: f.write("0")
db = sqlite3.connect("db")
db.execute("create table t (x)")
db.close()
for _ in range(3):
    if os.fork() == 0:
        rank()
        os._exit(0)
assert [os.wait()[1] for _ in range(3)] == [0, 0, 0]`))
	w.want("count", "9")
	w.ok(w.shell(`exec 3<lock; flock 3; echo >` + w.b + `lock; : >` + w.b + `lock; ! flock -n lock true`))
	w.ok(w.python(fmt.Sprintf(`import sqlite3
assert sqlite3.connect(%q).execute("select sum(x) from t").fetchone() == (9,)`, w.b+"db")))
}

// SEMANTICS D32: A job's logs are stored even if the job never closes them. The mount stores a log periodically while
// it is open, and also at `close`, when its writer is killed, on `shardwell sync` and at an unmount.
func testLogsAtKill(w writeTest) {
	w = w.with("--atomic-files=*")
	for i, script := range []string{
		`exec 3>>log; echo %d >&3; kill -KILL $$`,
		`exec >log; echo %d; kill -KILL $$`,
		`exec 2>log 3>&2; /bin/echo %d >&2; kill -KILL $$`,
		`exec python3 -c 'import os; print(%d, flush=True); os.abort()' >log`,
		`exec python3 -c 'import os, subprocess
subprocess.run("echo %d; kill -KILL $$", shell=True, stdout=open("log", "w")); os.abort()'`,
	} {
		if w.shell(fmt.Sprintf(script, i)) == nil {
			w.Errorf("%s succeeded", script)
		}
		w.want("log", fmt.Sprintln(i))
	}
	w.ok(w.shell(`python3 -uc 'import multiprocessing, os
def work(_): os.write(1, b"x")
with multiprocessing.get_context("fork").Pool(4) as pool: pool.map(work, range(8), 1)
print("done")' >log`))
	w.want("log", "xxxxxxxxdone\n")

	if w.shell(`exec >log 3>>model.pt; head -c 10 /dev/zero; echo text >&3; kill -KILL $$`) == nil {
		w.Error("the writer was not killed")
	}
	w.want("log", "xxxxxxxxdone\n")
	w.want("model.pt", absent)
}

// SEMANTICS D36: If a process is killed while writing an ordinary file, the mount stores what the process had written,
// as a local disk would. With a healthy origin, that happens before `wait` returns in the parent process. The previous
// version stays in place if the process had not written any data yet, or if the file is a checkpoint.
func testFilesAtKill(w writeTest) {
	w.save(w.a+"old", "previous")
	w.ok(w.python(`inherited = open("inherited", "w")
if os.fork() == 0:
    part, synced, binary, sparse, old = (open(name, "w") for name in ("part", "synced", "binary", "sparse", "old"))
    os.write(binary.fileno(), bytes(1))
    for _ in range(2):
        os.fsync(synced)
        for f in inherited, part, synced, binary, sparse, old: print("line", file=f, flush=True)
    sparse.truncate(100)
    os.kill(os.getpid(), 15)
os.wait()
inherited.close()`))
	for _, name := range []string{"part", "synced", "inherited", "old"} {
		w.want(name, "line\nline\n")
	}
	w.want("binary", "\x00line\nline\n")
	w.want("sparse", "line\nline\n"+string(make([]byte, 90)))
	w.wantPrevious("previous")
	perMount, mountErr := w.c.Nodes[0].Command("status", w.a)
	perNode, nodeErr := w.c.Nodes[0].Run("status")
	w.ok(errors.Join(mountErr, nodeErr))
	for _, status := range []string{perMount.Stdout, perNode.Stdout} {
		if !strings.Contains(status, `"old" was stored`) {
			w.Errorf("the status does not name the file:\n%s", status)
		}
	}
	w.Log(perMount.Stdout)
	w.wantSynced()
}

// wantPrevious checks that there is one copy of a replaced version.
func (w writeTest) wantPrevious(content string) {
	w.Helper()
	names, _ := filepath.Glob(w.b + unsavedDir + "previous-*")
	if len(names) != 1 {
		w.Fatalf("copies = %q, want one", names)
	}
	w.want(strings.TrimPrefix(names[0], w.b), content)
}

// A job is killed during an outage. Its file arrives while its successor on another node is writing the same name.
func testLateUpload(w writeTest) {
	w.failStores(func() *origin.Fault { return &origin.Fault{Status: 503} })
	if w.startWriter("f", "os.kill(os.getpid(), 9)").wait() == nil {
		w.Error("the writer was not killed")
	}
	successor := w.create(w.b+"f", "complete")
	w.c.Origin.SetFault(nil)
	w.wantSynced()
	if got := w.stored("f"); got != newData {
		w.Errorf("the late upload has stored %q", got)
	}
	w.ok(successor.Close())
	w.want("f", "complete")
	w.wantPrevious(newData)
}

// A log reaches the bucket while it is open, and its writer does not wait for the upload.
func testPeriodicLog(w writeTest) {
	log, err := os.OpenFile(w.a+"log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	w.ok(err)
	defer log.Close()
	checkpoint := w.create(w.a+"checkpoint", "partial")
	reached := make(chan struct{})
	release := make(chan struct{})
	w.faultWrites(func(n int64, _ string) *origin.Fault {
		if n > 1 {
			return nil
		}
		close(reached)
		return &origin.Fault{Hang: release}
	})
	_, err = log.WriteString("first")
	w.ok(err)
	select {
	case <-reached:
	case <-time.After(time.Minute):
		w.Fatal("the log was not stored")
	}
	_, err = log.WriteString(" second")
	w.ok(err)
	close(release)
	eventually(w.T, time.Minute, "the log is stored", func() (bool, string) { return w.stored("log") == "first", "" })
	if got := w.stored("checkpoint"); got != absent {
		w.Errorf("an open checkpoint was stored as %q", got)
	}
	w.ok(errors.Join(log.Close(), checkpoint.Close()))
	w.want("log", "first second")
}

// SEMANTICS D33: A write with O_SYNC, O_DSYNC or RWF_DSYNC stores the file before the write returns.
func testSynchronousWrites(w writeTest) {
	// Portable builds of Python lack pwritev2, whose last argument here is RWF_DSYNC.
	err := w.python(`import ctypes
def create(name, flags): return os.open(name, os.O_WRONLY|os.O_CREAT|flags)
os.write(create("sync", os.O_SYNC), b"data")
os.write(create("dsync", os.O_DSYNC), b"data")
iovec = (ctypes.c_char_p * 2)(b"data", 4)
ctypes.CDLL(None).pwritev2(create("rwf", 0), iovec, 1, ctypes.c_long(0), 2)
os.kill(os.getpid(), 9)`)
	if err == nil {
		w.Error("the writer was not killed")
	}
	for _, name := range []string{"sync", "dsync", "rwf"} {
		w.want(name, "data")
	}
}

func testOpenFilesAtRestart(w writeTest) {
	w = w.with("--atomic-files=checkpoint")
	w.save(w.a+"checkpoint", "good")
	err := w.pausedAt(`import fcntl, tempfile
files = [open(name, mode, buffering=0) for name, mode in [("new", "wb"), ("log", "ab"), ("synced", "wb")]]
temp = tempfile.TemporaryFile(dir=".", buffering=0)
checkpoint = open("checkpoint", "wb", buffering=0)
for f in files + [temp, checkpoint]: f.write(b"before")
os.fsync(files[2].fileno())
fcntl.flock(files[0], fcntl.LOCK_EX)
fcntl.lockf(files[2], fcntl.LOCK_EX)
pause()
for name, lock in ("new", fcntl.flock), ("synced", fcntl.lockf):
    if os.fork() == 0:
        try: lock(open(name, "r+"), fcntl.LOCK_EX|fcntl.LOCK_NB)
        except BlockingIOError: os._exit(0)
        os._exit(1)
    assert os.wait()[1] == 0, name + " is not locked"
assert os.pread(temp.fileno(), 9, 0) == b"before"
for f in files:
    f.write(b" after")
    f.close()
os.kill(os.getpid(), 9)`, func() {
		w.restart()
		w.upgrade()
	})
	if !strings.Contains(fmt.Sprint(err), "signal: killed") {
		w.Errorf("the program ended with %v", err)
	}
	w.syncAfterLosses()
	for _, name := range []string{"new", "log", "synced"} {
		w.want(name, "before after")
	}
	w.want("checkpoint", "good")
	w.wantNoStagingFiles()
}

// One writer's failed fsync does not take the file from the others.
func testFailedStoreOfSharedFile(w writeTest) {
	f := w.create(w.a+"f", "first")
	w.refuse("f")
	if w.python(`with open("f", "r+b", 0) as f: f.write(b"F"); os.fsync(f)`) == nil {
		w.Error("a refused fsync succeeded")
	}
	w.c.Origin.SetFault(nil)
	w.ok(f.Close())
	w.want("f", "First")
	w.wantSynced()
}

func testLostStagingFile(w writeTest) {
	w.save(w.a+"f", "good")
	err := w.pausedAt(`import errno
fd = os.open("f", os.O_WRONLY|os.O_TRUNC)
os.write(fd, b"lost")
pause()
try: exit(f"close returned {os.close(fd)}")
except OSError as e: assert e.errno == errno.EIO, e`, func() {
		w.ok(w.c.Nodes[0].Crash())
		for _, name := range w.stagingFiles() {
			w.ok(os.Truncate(name, 1))
		}
		w.ok(w.c.Nodes[0].Start())
	})
	w.ok(err)
	w.want("f", "good")
	w.wantNoStagingFiles()
}

// The origin has the content of a store that seemed to fail, and the file has changed since.
func testStoreWithLostResponse(w writeTest) {
	log, err := os.OpenFile(w.a+"log", os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	w.ok(err)
	defer log.Close()
	_, err = log.WriteString("first")
	w.ok(err)
	w.refuse("log")
	w.fails(log.Sync(), syscall.EIO)
	w.c.Origin.SetFault(nil)
	w.save(w.b+"log", "first")
	_, err = log.WriteString(" second")
	w.ok(errors.Join(err, log.Close()))
	w.wantSynced()
	w.want("log", "first second")
}

// Without a keeper, open files end with the daemon.
func TestOpenFilesWithoutKeeper(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 1}))
	n := w.c.Nodes[0]
	const program = `f = open(%q, %q, buffering=0)
f.write(b"data")
pause()
os._exit(0)`
	w.ok(w.pausedAt(fmt.Sprintf(program, "log", "ab"), func() { w.ok(n.Stop()) }))
	if got := w.stored("log"); got != "data" {
		t.Errorf("log = %q after a shutdown", got)
	}
	if names := w.stagingFiles(); len(names) > 0 {
		t.Errorf("a shutdown left %q", names)
	}
	w.ok(n.Start())
	w.a = mountOn(t, n, bucketURI+w.prefix, w.flags...) + "/"
	w.ok(w.pausedAt(fmt.Sprintf(program, "checkpoint", "wb"), func() { w.ok(n.Kill()) }))
	if names := w.stagingFiles(); len(names) != 1 {
		t.Errorf("staging files = %q, want one", names)
	}
	w.ok(n.Start())
	w.wantNoStagingFiles()
}

// The modes are those of a Kubernetes volume, in which an init container often runs as root.
func TestUsersShareNewFiles(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	w := newWriteTest(t, c, "--allow-other", "--dir-mode=0777", "--file-mode=0666")
	w.ok(w.python(`os.umask(0o022)
os.mkdir("shared")
open("shared/log", "w").close()
os.mkdir("private", 0o700)
os.close(os.open("secret", os.O_CREAT, 0o600))
os.close(os.open("read-only", os.O_CREAT, 0o444))
os.umask(0)
os.mkdir("explicit", 0o755)`))
	w.ok(w.python(`os.setuid(4711)
for name in "shared/new", "shared/log":
    with open(name, "a") as f: f.write("text")
for name in "private", "secret", "read-only", "explicit":
    assert os.path.exists(name) and not os.access(name, os.W_OK), name`))
	w.wantSynced()
	w.want("shared/new", "text")
	w.want("shared/log", "text")
}
