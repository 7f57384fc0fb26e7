package e2e_test

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// SEMANTICS D46: `flock` and `fcntl` locks exclude the processes of all writable mounts. Taking a lock shows the file's
// current content, and releasing an exclusive one first stores the file's changes.
func testSharedLocks(w writeTest) {
	w.save(w.a+"f", "old")
	a, b := w.console(w.a), w.console(w.b)
	for _, c := range []*console{a, b} {
		c.do(`r = open("f", "rb", 0); f = open("f", "r+b", 0); assert r.read() == b"old"; flock(r, LOCK_SH|LOCK_NB)`)
	}
	a.do(`flock(r, LOCK_UN)`)
	a.expect("EAGAIN", `flock(f, LOCK_EX|LOCK_NB)`)
	a.send(`flock(f, LOCK_EX)`)
	b.do(`flock(r, LOCK_UN)`)
	if got := a.result(); got != "ok" {
		w.Fatalf("the waiting lock returns %s", got)
	}
	b.expect("EAGAIN", `lockf(f, LOCK_SH|LOCK_NB, 1, 5)`)
	a.do(`f.write(b"longer"); flock(f, LOCK_UN)`)
	b.do(`flock(r, LOCK_SH|LOCK_NB); r.seek(0); assert r.read() == b"longer"; flock(r, LOCK_UN)`)

	a.do(`lockf(f, LOCK_EX|LOCK_NB, 10, 0); lockf(f, LOCK_UN, 2, 4)`)
	b.do(`lockf(f, LOCK_EX|LOCK_NB, 2, 4); lockf(f, LOCK_EX|LOCK_NB, 0, 10)`)
	b.expect("EAGAIN", `lockf(f, LOCK_SH|LOCK_NB, 1, 6)`)
	a.do(`open("f", "a").close()`) // closing any descriptor releases the locks of fcntl
	b.do(`lockf(f, LOCK_EX|LOCK_NB); lockf(f, LOCK_UN)`)

	local := w.console(w.a)
	a.do(`lockf(f, LOCK_EX, 1, 0)`)
	local.do(`f = open("f", "r+b", 0); lockf(f, LOCK_EX, 1, 1)`)
	const crossOver = "exec('try: lockf(f, LOCK_EX, 1, %d)\\nfinally: lockf(f, LOCK_UN)')"
	a.send(fmt.Sprintf(crossOver, 1))
	local.send(fmt.Sprintf(crossOver, 0))
	if got := a.result() + " " + local.result(); !strings.Contains(got, "EDEADL") || !strings.Contains(got, "ok") {
		w.Errorf("two locks that wait for each other return %s", got)
	}

	// A lock follows its file.
	a.do(`os.mkdir("d"); t = open("d/t", "w"); flock(t, LOCK_EX); t.write("1"); t.flush(); os.rename("d/t", "d/g")`)
	b.expect("EAGAIN", `flock(open("d/g"), LOCK_SH|LOCK_NB)`)
	a.do(`os.rename("d", "e")`)
	b.expect("EAGAIN", `flock(open("e/g"), LOCK_SH|LOCK_NB)`)
	b.do(`assert sorted(os.listdir()) == ["e", "f"]`)
	a.kill()
	b.do(`g = open("e/g"); flock(g, LOCK_EX); g.close()`)
	w.wantNoHiddenObjects()
}

func testLocksSurviveRestart(w writeTest) {
	a, local, b := w.console(w.a), w.console(w.a), w.console(w.b)
	a.do(`f = open("f", "w"); flock(f, LOCK_EX); g = open("g", "w"); lockf(g, LOCK_EX, 1); x = open("x", "x")`)
	local.send(`flock(open("f", "a"), LOCK_EX)`)
	w.restart()
	w.upgrade()
	b.expect("EAGAIN", `flock(open("f", "a"), LOCK_EX|LOCK_NB)`)
	b.expect("EAGAIN", `lockf(open("g", "a"), LOCK_EX|LOCK_NB)`)
	b.expect("EEXIST", `open("x", "x")`)
	a.do(`flock(f, LOCK_UN); lockf(g, LOCK_UN); x.close()`)
	if got := local.result(); got != "ok" {
		w.Errorf("the waiting lock returns %s", got)
	}
	w.wantNoHiddenObjects()
}

// The daemon crashes after it has taken a lock, and before it has looked for the file's current content.
func testInterruptedLockShowsCurrentContent(w writeTest) {
	w.save(w.a+"f", "old")
	a, b := w.console(w.a), w.console(w.b)
	a.do(`f = open("f", "r+b", 0); r = open("f", "rb", 0); assert r.read() == b"old"`)
	b.do(`f = open("f", "r+b", 0); lockf(f, LOCK_EX); f.write(b"new"); f.close()`)
	looking := make(chan struct{})
	noteLookup := sync.OnceFunc(func() { close(looking) })
	release := make(chan struct{})
	defer close(release)
	var isLocked atomic.Bool
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op == origin.OpOther && strings.Contains(r.Key, "-lock-") {
			isLocked.Store(true)
		}
		if r.Op != origin.OpHead || r.Key != w.prefix+"f" || !isLocked.Load() {
			return nil
		}
		noteLookup()
		return &origin.Fault{Hang: release}
	})
	a.send(`lockf(f, LOCK_EX)`)
	<-looking
	w.c.Origin.SetFault(nil)
	w.restart()
	if got := a.result(); got != "ok" {
		w.Fatalf("the interrupted lock returns %s", got)
	}
	a.do(`assert f.read() == b"new"; r.seek(0); assert r.read() == b"new"`)
}

// SEMANTICS D47: The locks of a killed process are released at once, and those of a lost node within a minute. A holder
// that has lost an exclusive lock to another node gets ESTALE when it stores, renames or deletes a file, and when it
// unlocks.
func TestLostNode(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 2}))
	a, b := w.console(w.a), w.console(w.b)
	a.do(`lock = open("lock", "w"); flock(lock, LOCK_EX); data = open("data", "wb", 0); data.write(b"late")`)
	w.put("big/model", randomText(65<<20))
	a.do(`deleted = open("big/model"); os.unlink("big/model")`)
	late := w.console(w.a)
	late.do(`lock = open("lock2", "w"); flock(lock, LOCK_EX)`)
	w.saveMany("tmp", 4)
	reached := make(chan struct{})
	signal := sync.OnceFunc(func() { close(reached) })
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		if key != "final/3" {
			return nil
		}
		signal()
		return &origin.Fault{Hang: t.Context().Done()}
	})
	mover := w.console(w.a)
	mover.send(`os.rename("tmp", "final")`)
	<-reached
	node := w.c.Nodes[0].Proc
	w.ok(node.Signal(syscall.SIGSTOP))
	defer func() { w.ok(node.Signal(syscall.SIGCONT)) }()
	w.c.Origin.SetFault(nil)
	lostAt := time.Now()

	b.do(`assert "final" not in os.listdir() and len(os.listdir("tmp")) == 4`)
	b.do(`lock = open("lock", "a"); flock(lock, LOCK_EX)`)
	if took := time.Since(lostAt); took > time.Minute {
		t.Errorf("the lock was free after %v", took)
	}
	b.do(`os.mkdir("other"); open("other/new", "w").close(); os.rename("other", "final")`)
	eventually(t, time.Minute, "the copy of the deleted file is gone", func() (bool, string) {
		b.do(`os.listdir("big")`)
		for o := range w.s3.ListObjects(t.Context(), bucket, minio.ListObjectsOptions{Prefix: w.prefix + "big/"}) {
			if o.Size > 1<<20 {
				return false, o.Key
			}
		}
		return true, ""
	})
	b.do(`lock2 = open("lock2", "a"); flock(lock2, LOCK_EX); f = open("state", "w"); f.write("successor"); f.close()`)
	w.ok(node.Signal(syscall.SIGCONT))
	late.expect("ESTALE", `os.truncate("state", 0)`)
	late.expect("", `os.write(os.open("state", os.O_WRONLY | os.O_TRUNC), b"late"); os._exit(0)`)
	_ = late.cmd.Wait() // its status does not show the failed close
	w.want("state", "successor")
	a.expect("ESTALE", `data.close()`)
	a.expect("ESTALE", `flock(lock, LOCK_UN)`)
	if got := mover.result(); got == "ok" {
		t.Error("both renames have succeeded")
	}
	b.do(`assert "new" in os.listdir("final") and len(os.listdir("tmp")) == 4 and not os.path.exists("data")`)
}

// A program that holds its lock file open, as torch's FileBaton does, makes the others wait until it is gone.
func testOpenClaim(w writeTest) {
	a, b := w.console(w.a), w.console(w.b)
	a.do(`baton = os.open("lock", os.O_CREAT|os.O_EXCL)`)
	b.do(`assert os.listdir() == [] and not os.path.exists("lock")`)
	b.expect("EEXIST", `os.open("lock", os.O_CREAT|os.O_EXCL)`)
	b.do(`assert os.path.exists("lock")`)
	a.do(`os.close(baton); os.remove("lock")`)
	b.do(`while os.path.exists("lock"): pass`)
	b.do(`open("lock", "x").close()`)
	w.wantNoHiddenObjects()
}

func testLockInRenamedDirectory(w writeTest) {
	a, b := w.console(w.a), w.console(w.b)
	a.do(`os.mkdir("d"); open("d/lock", "w").close(); lock = open("d/lock"); flock(lock, LOCK_EX); os.rename("d", "e")`)
	b.expect("EAGAIN", `flock(open("e/lock"), LOCK_EX | LOCK_NB)`)
	a.do(`flock(lock, LOCK_UN)`)
	b.do(`other = open("e/lock"); flock(other, LOCK_EX | LOCK_NB); flock(other, LOCK_UN); other.close()`)
	a.do(`flock(lock, LOCK_EX)`)
	b.do(`os.rename("e", "f")`)
	b.expect("EAGAIN", `flock(open("f/lock"), LOCK_EX | LOCK_NB)`)
}

func testSharedDatabase(w writeTest) {
	const count = `assert db.execute("select count(*) from t").fetchall() == [(%d,)]`
	const insert = `db.execute("insert into t values (zeroblob(400000))"); db.commit()`
	creator, local, remote := w.console(w.b), w.console(w.a), w.console(w.a)
	creator.do(`db = sqlite3.connect("db"); db.execute("create table t (v)"); ` + insert)
	remote.do(`open("db", "rb").read(); db = sqlite3.connect("file:db?mode=ro", uri=True); ` + fmt.Sprintf(count, 1))
	local.do(`db = sqlite3.connect("db"); ` + insert)
	remote.do(fmt.Sprintf(count, 2))
	creator.do(insert)
	remote.do(fmt.Sprintf(count, 3))
	local.do(fmt.Sprintf(count, 3))

	// Queries in a row share one lease, which keeps nobody out.
	creator.do(`os.mkdir("d"); db = sqlite3.connect("d/db"); db.execute("create table t (v)"); db.close()`)
	local.do(`db = sqlite3.connect("d/db", timeout=0)`)
	w.c.Origin.Reset()
	local.do(`for _ in range(100): ` + fmt.Sprintf(count, 0))
	isPut := func(r origin.Request) bool { return r.Method == "PUT" && strings.HasPrefix(r.Key, w.prefix) }
	puts := w.c.Origin.Requests().Where(isPut)
	w.Logf("100 queries have sent %d PUTs", len(puts))
	if len(puts) > 60 { // each stall of a busy machine costs six
		w.Errorf("100 queries have sent %v", puts)
	}
	creator.do(`db = sqlite3.connect("d/db", timeout=0); ` + insert + `; db.close()`)
	local.do(`for _ in range(10): ` + fmt.Sprintf(count, 1))
	creator.do(`os.rename("d", "e"); db = sqlite3.connect("e/db", timeout=0); ` + insert)
}

// Another node removes or renames directories in which trainers hold locks and temporary files.
func TestSavesOutlastTheDirectoryOfALock(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 2}))
	const shared = `held = open(d + "/data"); flock(held, LOCK_SH)`
	const temporary = `import tempfile; held = tempfile.NamedTemporaryFile(dir=d)`
	const exclusive = `held = open(d + "/data"); flock(held, LOCK_EX)`
	const remove, rename = `shutil.rmtree(d)`, `os.rename(d, d + ".old")`
	const makeAgain = `; os.mkdir(d)`
	cases := [][2]string{
		{shared, remove}, {shared, rename}, {shared, remove + makeAgain},
		{temporary, remove}, {temporary, rename}, {temporary, rename + makeAgain},
		{exclusive, rename}, {exclusive, rename + makeAgain},
	}
	cleaner := w.console(w.b)
	var trainers []*console
	for i, c := range cases {
		trainer := w.console(w.a)
		trainers = append(trainers, trainer)
		trainer.do(fmt.Sprintf(`d = "cache%d"; os.mkdir(d); open(d + "/data", "w").close(); %s`, i, c[0]))
		cleaner.do(fmt.Sprintf(`import shutil; d = "cache%d"; %s`, i, c[1]))
	}
	time.Sleep(13 * time.Second) // until a renewal has missed the leases
	for _, trainer := range trainers {
		trainer.do(`f = open(d + ".tmp", "w"); f.write("saved"); f.close(); os.rename(d + ".tmp", d + ".pt")`)
	}
	for i := range cases {
		w.want(fmt.Sprint("cache", i, ".pt"), "saved")
	}
}

// A child that outlives its parent keeps the descriptor, but not the parent's fcntl lock.
func testKilledReaderLosesItsLock(w writeTest) {
	w.save(w.a+"f", "data")
	reader, local, remote := w.console(w.a), w.console(w.a), w.console(w.b)
	reader.do(`import subprocess; f = open("f"); lockf(f, LOCK_SH)`)
	gate, open, err := os.Pipe()
	w.ok(err)
	defer gate.Close()
	defer open.Close() // ends the child
	reader.do(fmt.Sprintf(`subprocess.Popen(["cat", "/proc/%d/fd/%d"], pass_fds=[f.fileno()])`, os.Getpid(), gate.Fd()))
	remote.expect("EAGAIN", `lockf(open("f", "r+"), LOCK_EX|LOCK_NB)`)
	reader.kill()
	local.do(`import signal; signal.alarm(20); f = open("f", "r+"); lockf(f, LOCK_EX); f.close()`)
	remote.do(`with open("f", "r+") as f: lockf(f, LOCK_EX|LOCK_NB)`)
}

// A debugger must be able to stop a process that waits for a lock, which then waits on.
func testDebuggerStopsLockWait(w writeTest) {
	holder, waiter, debugger := w.console(w.a), w.console(w.a), w.console(w.a)
	holder.do(`f = open("f", "w"); flock(f, LOCK_EX)`)
	waiter.do(`f = open("f", "a")`)
	waiter.send(`flock(f, LOCK_EX)`)
	debugger.do(fmt.Sprintf(`import ctypes, signal, time; pid = %d; signal.alarm(20)`, waiter.cmd.Process.Pid))
	debugger.do(`while open(f"/proc/{pid}/wchan").read() != "request_wait_answer": time.sleep(0.01)`)
	debugger.do(`SEIZE, INTERRUPT, DETACH = 0x4206, 0x4207, 17; ptrace = ctypes.CDLL(None).ptrace`)
	debugger.do(`assert ptrace(SEIZE, pid, 0, 0) == ptrace(INTERRUPT, pid, 0, 0) == 0; os.waitpid(pid, 0)`)
	debugger.do(`assert ptrace(DETACH, pid, 0, 0) == 0`)
	holder.do(`f.close()`)
	if got := waiter.result(); got != "ok" {
		w.Errorf("the waiting lock returns %s", got)
	}
}

func TestManyThreadsWaitForOneLock(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 1, Flags: []string{"--memory", "128MiB"}}))
	c := w.console(w.a)
	c.do(`import signal, threading, time; signal.alarm(90); open("f", "w").close(); f = open("f"); flock(f, LOCK_EX)`)
	c.do(`files = [open("f") for _ in range(1000)]; got = []`)
	c.do(`threads = [threading.Thread(target=lambda g=g: got.append(flock(g, LOCK_SH))) for g in files]`)
	c.do(`[t.start() for t in threads]; time.sleep(1); open("other", "w").close(); assert not got`)
	c.do(`flock(f, LOCK_UN); [t.join() for t in threads]; assert len(got) == 1000, len(got)`)
}

func testLockedFileKeepsItsPlace(w writeTest) {
	a, b := w.console(w.a), w.console(w.b)
	a.do(`os.mkdir("locks"); new = open("locks/x", "w"); flock(new, LOCK_EX)`)
	b.expect("ENOTEMPTY", `os.rmdir("locks")`)
	b.do(`os.mkdir("other")`)
	b.expect("ENOTEMPTY", `os.rename("other", "locks")`)
	a.do(`os.fsync(new.fileno())`)
	b.expect("EBUSY", `os.rename("locks/x", "moved")`)
	a.do(`flock(new, LOCK_SH)`)
	b.do(`os.rename("locks/x", "moved"); os.rmdir("locks")`)
}
