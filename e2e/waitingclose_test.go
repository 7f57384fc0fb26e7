package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

const (
	unsavedDir = ".shardwell-unsaved/"
	newData    = "new\x00" // binary, like a checkpoint
)

// A job is a process that a test can signal.
type job struct {
	t    *testing.T
	cmd  *exec.Cmd
	done chan struct{}
	err  error
}

func (w writeTest) startJob(name string, args ...string) *job {
	j := &job{t: w.T, cmd: exec.CommandContext(w.Context(), name, args...), done: make(chan struct{})}
	j.cmd.Stderr = os.Stderr
	w.ok(j.cmd.Start())
	go func() {
		defer close(j.done)
		j.err = j.cmd.Wait()
	}()
	return j
}

// startWriter runs a program that has written newData to the descriptor fd of a file and handles SIGUSR1.
func (w writeTest) startWriter(name, program string) *job {
	return w.startJob("python3", "-c", `import os, resource, signal, sys, threading
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
signal.signal(signal.SIGQUIT, signal.SIG_DFL)
signal.signal(signal.SIGUSR1, lambda *_: None)
fd = os.open(sys.argv[1], os.O_WRONLY|os.O_CREAT|os.O_TRUNC)
os.write(fd, b"new\0")
`+program, w.a+name)
}

func (j *job) signal(s syscall.Signal) { _ = j.cmd.Process.Signal(s) } // it may have ended

func (j *job) ended() bool {
	select {
	case <-j.done:
		return true
	default:
		return false
	}
}

func (j *job) wait() error {
	j.t.Helper()
	select {
	case <-j.done:
	case <-time.After(time.Minute):
		j.t.Fatalf("%q does not end", j.cmd.Args)
	}
	return j.err
}

func (w writeTest) awaitWaitingCloses(n int) {
	w.Helper()
	w.awaitMetric(w.c.Nodes[0], "shardwell_waiting_closes", float64(n))
}

// SEMANTICS D13: If a file cannot be stored, `close` blocks and retries until the file is stored, a signal kills the
// writer or `--close-timeout` passes. Meanwhile `shardwell status` names the file, and `shardwell sync` on that mount
// does not succeed. `close` fails at once if it loses a conflict with another mount (D4), or if an earlier write or
// `fsync` has failed.
func TestCloseWaits(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true, Flags: []string{"--origin-timeout=10m"}})
	for name, test := range map[string]func(writeTest){
		"repair": testCloseWaitsForRepair, "signals": testSignalsDuringClose, "fsync": testCloseAfterFailedSync,
		"background": testBackgroundClose, "unsaved": testUnsavedFiles, "shared-log": testFailedCloseOfSharedLog,
		"killed-log": testSyncWaitsForKilledLog, "killed-calls": testKilledInAnyCall, "others": testWaitDelaysNoOthers,
		"successor": testWaitingCloseKeepsSuccessor,
	} {
		t.Run(name, func(t *testing.T) { test(newWriteTest(t, c)) })
	}
	t.Run("signals-peer", func(t *testing.T) { testSignalsDuringClose(newWriteTest(t, c, peerDurability)) })
	t.Run("successor-peer", func(t *testing.T) { testWaitingCloseKeepsSuccessor(newWriteTest(t, c, peerDurability)) })
	t.Run("unsaved-peer", func(t *testing.T) { testUnsavedFiles(newWriteTest(t, c, peerDurability)) })
	t.Run("replicas", func(t *testing.T) { testRetriesMakeNoReplicas(newWriteTest(t, c, peerDurability)) })
	t.Run("timeout", func(t *testing.T) {
		w := newWriteTest(t, c, "--close-timeout=300ms")
		for _, status := range []int{403, 503} {
			w.failStores(func() *origin.Fault { return &origin.Fault{Status: status} })
			w.fails(w.create(w.a+"f", "lost").Close(), syscall.EIO)
		}
		w.want("f", absent)
		w.wantNoStagingFiles()
	})
}

func testCloseWaitsForRepair(w writeTest) {
	w.ok(w.saveStep("step-1"))
	w.refuse("step-2")
	saver := w.startJob("bash", "-c", "cd "+w.a+"; export STEP=step-2; "+saveLoop)
	w.awaitWaitingCloses(1)
	r, err := w.c.Nodes[0].Run("status")
	for _, want := range []string{"step-2", "access denied", "policy"} {
		if !strings.Contains(r.Stdout, want) {
			w.Errorf("the status lacks %q: %v\n%s", want, err, r.Stdout)
		}
	}
	if m, err := w.c.Nodes[0].Metrics(); err != nil || strings.Contains(fmt.Sprint(m), "step-2") {
		w.Errorf("the metrics name the file without a password, or fail: %v", err)
	}
	w.restart()
	w.upgrade()
	w.ok(w.c.WaitMembers(len(w.c.Nodes)))
	w.awaitWaitingCloses(1)
	sync := w.startJob(w.c.Tools.Shardwell, "sync", w.a)
	w.ok(w.shell("echo 1 >train.log && echo 2 >train.log && cat step-2 && rm train.log"))
	w.fails(os.WriteFile(w.a+".. ", nil, 0o644), syscall.EINVAL)
	w.want("latest", "step-1")
	if saver.ended() || sync.ended() {
		w.Errorf("before the repair, the job ended: %v, sync ended: %v", saver.ended(), sync.ended())
	}
	w.c.Origin.SetFault(nil)
	w.ok(saver.wait())
	_ = sync.wait() // on a slow machine, it has given up
	w.wantSynced()
	w.wantOnlyStep("step-2", "step-1")
}

// A node cannot write to the origin, and its job is restarted on another. With 503, the close makes only one attempt.
func testWaitingCloseKeepsSuccessor(w writeTest) {
	statuses := []int{403, 503}
	if slices.Contains(w.flags, peerDurability) {
		statuses = statuses[:1] // this successor bypasses the journal, which only a further attempt would notice
	}
	for _, status := range statuses {
		name := fmt.Sprint(status)
		f := w.create(w.a+name, "preempted")
		w.failStores(func() *origin.Fault { return &origin.Fault{Status: status} })
		result := make(chan error, 1)
		go func() { result <- f.Close() }()
		w.awaitWaitingCloses(1)
		_, err := w.s3.PutObject(w.Context(), bucket, w.prefix+name, strings.NewReader("successor"), 9, minio.PutObjectOptions{})
		w.ok(err)
		time.Sleep(2 * time.Second) // a shorter failure is no outage
		w.c.Origin.SetFault(nil)
		w.fails(<-result, syscall.ESTALE)
		w.syncAfterLosses()
		w.want(name, "successor")
	}
	// A restart of the daemon before the close is no such delay.
	ready := w.TempDir() + "/ready"
	writer := w.startWriter("f", fmt.Sprintf(`signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
os.mkdir(%q)
signal.sigwait([signal.SIGUSR1])
os.close(fd)`, ready))
	waitFor(w.T, "the writer has written", func() bool {
		_, err := os.Stat(ready)
		return err == nil
	})
	w.restart()
	w.ok(w.c.WaitMembers(len(w.c.Nodes)))
	w.put("f", "earlier")
	writer.signal(syscall.SIGUSR1)
	w.ok(writer.wait())
	w.want("f", newData)
}

// With 403 the signals arrive between attempts, and with 503 during the first.
func testSignalsDuringClose(w writeTest) {
	const inThread = "threading.Thread(target=os.close, args=[fd]).start()"
	cases := []struct {
		program string
		signals []syscall.Signal
		want    string
	}{
		{"os.close(fd)", []syscall.Signal{syscall.SIGUSR1, syscall.SIGWINCH, syscall.SIGSTOP, syscall.SIGCONT}, newData},
		{"signal.pthread_sigmask(signal.SIG_BLOCK, [15]); os.close(fd)", []syscall.Signal{syscall.SIGTERM}, newData},
		{"os.close(fd)", []syscall.Signal{syscall.SIGKILL}, absent},
		{"os.close(fd)", []syscall.Signal{syscall.SIGQUIT}, absent},
		{"os.close(fd)", []syscall.Signal{syscall.SIGUSR1, syscall.SIGTERM}, absent},
		{inThread, []syscall.Signal{syscall.SIGTERM}, absent},
		{`os.execlp("true", "true")`, []syscall.Signal{syscall.SIGTERM}, absent},
	}
	for _, status := range []int{403, 503} {
		w.failStores(func() *origin.Fault { return &origin.Fault{Status: status} })
		var jobs []*job
		for i, c := range cases {
			jobs = append(jobs, w.startWriter(fmt.Sprint(status, "-", i), c.program))
		}
		w.awaitWaitingCloses(len(cases))
		for i, c := range cases {
			for _, s := range c.signals {
				jobs[i].signal(s)
			}
		}
		for i, c := range cases {
			if c.want == absent && jobs[i].wait() == nil {
				w.Errorf("%v did not kill %s", c.signals, c.program)
			}
		}
		w.c.Origin.SetFault(nil)
		w.syncAfterLosses()
		for i, c := range cases {
			if c.want != absent {
				w.ok(jobs[i].wait())
			}
			w.want(fmt.Sprint(status, "-", i), c.want)
		}
	}
	w.wantNoStagingFiles()
}

// Each call has its own directory, because the kernel locks that. The last ones wait for another process's close.
func testKilledInAnyCall(w writeTest) {
	calls := []string{
		`os.rename("f", "new")`, `os.mkdir("new")`, `os.truncate("f", 1)`, `os.unlink("f")`, `os.rmdir("d")`,
		`os.fsync(held)`, `open("../busy", "w")`,
	}
	w.save(w.a+"busy", "old")
	ready := w.TempDir()
	var jobs []*job
	for i, call := range calls {
		w.ok(os.MkdirAll(fmt.Sprint(w.a, i, "/d"), 0o755))
		w.save(fmt.Sprint(w.a, i, "/f"), "old")
		jobs = append(jobs, w.startJob("python3", "-c", `import os, signal, sys
os.chdir(sys.argv[1])
held = os.open("../busy", os.O_RDWR)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
os.mkdir(sys.argv[2])
signal.sigwait([signal.SIGUSR1])
signal.alarm(1)
`+call, fmt.Sprint(w.a, i), fmt.Sprint(ready, "/", i)))
	}
	waitFor(w.T, "the jobs have started", func() bool {
		started, _ := os.ReadDir(ready)
		return len(started) == len(jobs)
	})
	w.failStores(func() *origin.Fault { return &origin.Fault{Status: 503} })
	writer := w.startWriter("busy", "os.close(fd)")
	w.awaitWaitingCloses(1)
	for _, j := range jobs {
		j.signal(syscall.SIGUSR1)
	}
	for i, j := range jobs {
		if err := j.wait(); !strings.Contains(fmt.Sprint(err), "alarm") {
			w.Errorf("%s ended with %v", calls[i], err)
		}
	}
	w.c.Origin.SetFault(nil)
	w.ok(writer.wait())
	w.syncAfterLosses() // the truncation
	w.want("busy", newData)
	for i := range calls {
		w.ok(w.shell(fmt.Sprint("cd ", i, `; [ "$(echo * $(<f))" = "d f old" ]`)))
	}
	w.wantNoStagingFiles()
}

// Each of the waiting closes is in an attempt that would last for ten minutes.
func testWaitDelaysNoOthers(w writeTest) {
	const files = 200
	other := mountOn(w.T, w.c.Nodes[0], bucketURI+"other-"+w.prefix, w.flags...)
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		if !strings.HasPrefix(key, "waits-") {
			return nil
		}
		return &origin.Fault{Status: 503}
	})
	waiting := w.startWriter("waits-", fmt.Sprintf(`
for i in range(%d):
    threading.Thread(target=os.close, args=[os.open(sys.argv[1] + str(i), os.O_WRONLY|os.O_CREAT)]).start()
os.close(fd)`, files-1))
	w.awaitWaitingCloses(files)
	const save = `head -c 17M /dev/zero >"$0/tmp" && mv "$0/tmp" "$0/saved"`
	w.ok(w.startJob("sh", "-c", save, other).wait())
	w.ok(w.startJob("sh", "-c", `rm "$0/waits-" && `+save, w.a).wait())
	w.awaitWaitingCloses(files - 1)
	waiting.signal(syscall.SIGKILL)
	_ = waiting.wait()
	w.c.Origin.SetFault(nil)
	w.want("waits-", absent)
	w.wantNoStagingFiles()
}

func testCloseAfterFailedSync(w writeTest) {
	w.refuse("temp")
	f := w.create(w.a+"temp", "lost")
	w.fails(f.Sync(), syscall.EIO)
	w.fails(f.Close(), syscall.EIO)
	w.ok(os.Remove(w.a + "temp"))

	f = w.create(w.a+"temp", "saved")
	if w.shell("sync temp") == nil { // the writer does not see this error
		w.Error("a refused fsync succeeded")
	}
	w.c.Origin.SetFault(nil)
	w.ok(f.Close())
	w.ok(os.Rename(w.a+"temp", w.a+"f"))
	w.want("f", "saved")
}

// SEMANTICS D34: If a file's name matches `--lazy-appends` (by default, TensorBoard's event files), a `close` after
// appends can succeed before the file is stored. The mount stores such a file periodically, on `shardwell sync` and at
// an unmount, and retries after a failure.
func testBackgroundClose(w writeTest) {
	w.ok(os.Mkdir(w.a+"d", 0o755))
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		return map[string]*origin.Fault{"d/exited": {Status: 403}, "tfevents": {Status: 403}, "killed": {Status: 503}}[key]
	})
	gate := w.TempDir() + "/gate"
	w.ok(syscall.Mkfifo(gate, 0o600))
	// The exit waits until the writer's parent has ended. cat then sees the end of its input.
	const exits = `import os, sys; os.write(os.open(sys.argv[1], os.O_WRONLY|os.O_CREAT), b"new\0"); os._exit(0)`
	exiting := w.startJob("sh", "-c", `(python3 -c "$0" "$1" & read -r _ <"$2") | cat`, exits, w.a+"d/exited", gate)
	w.awaitWaitingCloses(1)
	time.Sleep(3 * time.Second) // the mount notes the parent once a second
	w.ok(os.WriteFile(gate, []byte("\n"), 0))
	killed := w.startJob("bash", "-c", "exec >"+w.a+"killed 2>&1; echo line; kill -TERM $$")
	w.ok(w.shell("echo 1 >>tfevents; echo 2 >>tfevents; true"))
	w.ok(exiting.wait())
	if killed.wait() == nil {
		w.Error("the writer was not killed")
	}
	w.fails(os.Rename(w.a+"d", w.a+"final"), syscall.EIO)
	w.restart()
	w.ok(w.c.WaitMembers(len(w.c.Nodes)))
	w.c.Origin.SetFault(nil)
	w.wantNoStagingFiles()
	w.want("d/exited", newData)
	w.want("tfevents", "1\n2\n")
	w.want("killed", "line\n")
}

func (w writeTest) wantSyncToWait() {
	w.Helper()
	progress := make([]byte, 4096)
	n, err := syscall.Getxattr(w.a, "user.shardwell.upload", progress)
	w.ok(err)
	if strings.Contains(string(progress[:n]), `"changes":0`) {
		w.Errorf("sync does not wait: %s", progress[:n])
	}
}

func testSyncWaitsForKilledLog(w writeTest) {
	resume := w.holdUploads()
	if w.startJob("bash", "-c", "exec >"+w.a+"log; echo line; kill -TERM $$").wait() == nil {
		w.Error("the writer was not killed")
	}
	w.wantSyncToWait()
	resume()
	w.wantSynced()
	w.want("log", "line\n")
}

// The lines of a writer that has left count as waiting while another writer keeps the log open.
func testFailedCloseOfSharedLog(w writeTest) {
	other := w.create(w.a+"tfevents", "")
	w.refuse("tfevents")
	w.ok(w.shell("echo line >>tfevents; true"))
	w.wantSyncToWait()
	w.c.Origin.SetFault(nil)
	w.ok(other.Sync())
	w.want("tfevents", "line\n")
	w.awaitWaitingCloses(0)
}

func testRetriesMakeNoReplicas(w writeTest) {
	w.failStores(func() *origin.Fault { return &origin.Fault{Status: 403} })
	metric := func(name string) float64 {
		m, err := w.c.Nodes[0].Metrics()
		w.ok(err)
		return m.Sum(name)
	}
	writer := w.startWriter("f", "os.write(fd, bytes(1<<20)); os.close(fd)")
	w.awaitWaitingCloses(1)
	staged := metric("shardwell_staging_bytes")
	attempts := metric("shardwell_uploads_total")
	waitFor(w.T, "the close tries again", func() bool { return metric("shardwell_uploads_total") >= attempts+2 })
	if now := metric("shardwell_staging_bytes"); now > staged {
		w.Errorf("staging has grown from %v to %v bytes", staged, now)
	}
	w.c.Origin.SetFault(nil)
	w.ok(writer.wait())
	w.sync()
}

// SEMANTICS D35: If a save fails because the writer is killed or loses a conflict with another mount (D4), the mount
// tries once to upload the new data to `.shardwell-unsaved`, so the data can still be lost. The next `shardwell sync`
// fails and names the affected files.
func testUnsavedFiles(w writeTest) {
	w = w.with("--atomic-files=*.csv")
	const limit = 256
	for i := range limit {
		key := fmt.Sprint(w.prefix, unsavedDir, 1000+i)
		_, err := w.s3.PutObject(w.Context(), bucket, key, strings.NewReader("x"), 1, minio.PutObjectOptions{})
		w.ok(err)
	}
	w.save(w.a+"table.csv", "good")
	if w.startWriter("table.csv", "os.kill(os.getpid(), 15)").wait() == nil {
		w.Error("the writer was not killed")
	}
	w.ok(w.shell("exec 3<>log; echo winner >>" + w.b + "log; echo loser >&3"))
	w.wantNoStagingFiles()
	for pattern, want := range map[string]string{"*-table.csv.killed": newData, "*-log.conflict": "loser\n"} {
		names, _ := filepath.Glob(w.b + unsavedDir + pattern)
		if len(names) != 1 {
			w.Fatalf("%s matches %q", pattern, names)
		}
		w.want(strings.TrimPrefix(names[0], w.b), want)
	}
	for _, args := range [][]string{{"sync", w.a}, {"status", w.a}, {"status"}} {
		run := w.c.Nodes[0].Command
		if len(args) == 1 {
			run = w.c.Nodes[0].Run
		}
		r, err := run(args...)
		if text := fmt.Sprint(r, err); !strings.Contains(text, "table.csv") {
			w.Errorf("%q does not name the file: %s", args, text)
		}
	}
	w.wantSynced()
	w.want("table.csv", "good")
	w.want("log", "winner\n")
	kept, _ := filepath.Glob(w.a + unsavedDir + "*")
	if len(kept) > limit || slices.Contains(kept, w.a+unsavedDir+"1001") {
		w.Errorf("%d files are kept, starting with %s", len(kept), kept[0])
	}
	w.ok(w.shell(`[ "$(echo $(ls -A))" = "log table.csv" ]`))
}
