package e2e_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// saveLoop is one round of a checkpoint loop that ignores the result of close. It reads the name of
// the checkpoint from the environment.
const saveLoop = `exec python3 -c 'import ctypes, glob, os
def save(name, data):
    fd = os.open(name, os.O_WRONLY|os.O_CREAT|os.O_TRUNC)
    os.write(fd, data.encode())
    ctypes.CDLL(None).close(fd)
step = os.environ["STEP"]
save(step, step * 1000)
save("latest", step)
for old in set(glob.glob("step-*")) - {step}: os.unlink(old)'`

func (w writeTest) saveStep(name string) error {
	return w.shell("export STEP=" + name + "; " + saveLoop)
}

// wantOnlyStep checks that the bucket has the given checkpoint and not the other one.
func (w writeTest) wantOnlyStep(name, other string) {
	w.Helper()
	w.want("latest", name)
	w.want(name, strings.Repeat(name, 1000))
	w.want(other, absent)
}

// saveStalled starts saveStep and returns during its upload, which continues after release is closed.
func (w writeTest) saveStalled(name string, release <-chan struct{}) <-chan error {
	reached := make(chan struct{}, 1)
	w.faultWrites(func(n int64, _ string) *origin.Fault {
		if n != 1 {
			return nil
		}
		reached <- struct{}{}
		return &origin.Fault{Hang: release}
	})
	result := make(chan error, 1)
	go func() { result <- w.saveStep(name) }()
	select {
	case <-reached:
	case err := <-result:
		w.Fatalf("the writer exited early: %v", err)
	}
	return result
}

// refuse makes the origin deny the uploads of one file.
func (w writeTest) refuse(name string) {
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		if key != name {
			return nil
		}
		return &origin.Fault{Status: 403}
	})
}

// wantSynced checks that sync succeeds on the first mount.
func (w writeTest) wantSynced() {
	w.Helper()
	_, err := w.c.Nodes[0].Command("sync", w.a)
	w.ok(err)
}

// syncAfterLosses is like wantSynced for a mount that may have files to report, which it must do only once.
func (w writeTest) syncAfterLosses() {
	w.Helper()
	r, err := w.c.Nodes[0].Command("sync", w.a)
	if err != nil && !strings.Contains(fmt.Sprint(r, err), "files not saved") {
		w.Fatal(err)
	}
	w.wantSynced()
}

// SEMANTICS D12: Before an orderly stop, the daemon waits up to 20 s for running uploads, and stores the logs that are
// still open.
func TestSaveCompletesDuringShutdown(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 1, Keeper: true}))
	n := w.c.Nodes[0]
	w.ok(w.saveStep("step-1"))
	release := make(chan struct{})
	result := w.saveStalled("step-2", release)
	w.ok(n.Proc.Signal(syscall.SIGTERM))
	time.AfterFunc(2*time.Second, func() { close(release) }) // longer than an idle daemon takes to exit
	_, err := n.Proc.Wait(time.Minute)
	w.ok(err)
	w.ok(n.Start())
	w.ok(<-result)
	w.wantOnlyStep("step-2", "step-1")
	w.wantSynced()
}

// SEMANTICS D14: All writable mounts show the same modification time for a directory: the time of the `mkdir` or
// `rename` that created it, or, if it exists only as a prefix of object names, the time of the first file in its
// listing.
func TestDirectoryTimes(t *testing.T) {
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	w := newWriteTest(t, c)
	peer := mount(t, c, bucketURI+"peer/", "--writable", peerDurability)
	local := mount(t, c, "file://"+shared, "--writable")
	pairs := [][2]string{
		{w.a, w.b}, {peer[c.Nodes[0]], peer[c.Nodes[1]]}, {local[c.Nodes[0]], local[c.Nodes[1]]},
	}
	order := rand.New(rand.NewPCG(seed, 0)).Perm(3)
	order = append(order, order[0]) // the oldest directory is created again
	for _, i := range order {
		time.Sleep(1100 * time.Millisecond) // S3 has times in seconds
		for _, pair := range pairs {
			w.ok(w.shell(fmt.Sprintf("cd %s; rm -rf c%[2]d; mkdir c%[2]d; echo >c%[2]d/f", pair[0], i)))
			_, err := os.Stat(fmt.Sprint(pair[1], "/c", i))
			w.ok(err)
		}
		put(t, c, fmt.Sprint(w.prefix, "unmarked/c", i, "/nested/"), 1, 1)
	}
	want := fmt.Sprintf("c%d c%d c%d", order[3], order[2], order[1])
	readOnly := mountOn(t, c.Nodes[0], bucketURI+w.prefix)
	pairs = append(pairs, [2]string{readOnly, readOnly + "/unmarked"})
	for _, pair := range append(pairs, [2]string{w.a + "unmarked", w.b + "unmarked"}) {
		for _, dir := range pair {
			w.ok(w.shell(fmt.Sprintf(`cd %s; got=$(echo $(ls -td c*)); echo $got; [ "$got" = %q ]`, dir, want)))
		}
	}
}

// Empty directories are made in quick succession. With peer durability, their upload is held back.
func TestDirectoryTimesWithBacklog(t *testing.T) {
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	for name, mountArgs := range map[string][]string{
		"bucket":   {bucketURI + "bucket/"},
		"peer":     {bucketURI + "peer/", peerDurability},
		"dir":      {"file://" + shared + "/bucket/"},
		"dir-peer": {"file://" + shared + "/peer/", peerDurability},
	} {
		t.Run(name, func(t *testing.T) {
			dirs := mount(t, c, mountArgs[0], append(mountArgs[1:], "--writable")...)
			w := writeTest{T: t, c: c, a: dirs[c.Nodes[0]] + "/", b: dirs[c.Nodes[1]] + "/", flags: mountArgs}
			release := make(chan struct{})
			if name == "peer" {
				c.Origin.SetFault(func(r origin.Request) *origin.Fault {
					if r.Op == origin.OpOther && strings.HasPrefix(r.Key, "peer/c") {
						return &origin.Fault{Hang: release}
					}
					return nil
				})
				defer c.Origin.SetFault(nil)
			}
			type interval struct{ start, end time.Time }
			made := make(map[string]interval)
			for _, i := range rand.New(rand.NewPCG(seed, 0)).Perm(5) {
				start := time.Now().Add(-10 * time.Millisecond) // the times of a local disk are coarse
				w.ok(os.Mkdir(fmt.Sprint(w.a, "c", i), 0o755))
				made[fmt.Sprint("c", i)] = interval{start, time.Now()}
			}
			check := func(root string) {
				_, err := os.ReadDir(root) // the entries of a listing have no times
				w.ok(err)
				for name, want := range made {
					info, err := os.Stat(root + name)
					w.ok(err)
					if got := info.ModTime(); got.Before(want.start) || got.After(want.end) {
						t.Errorf("%s%s has the time %v, want %v", root, name, got, want)
					}
				}
			}
			check(w.b)
			close(release)
			w.sync()
			check(w.a)
			check(w.b)
			check(mountOn(t, c.Nodes[1], mountArgs[0], append(mountArgs[1:], "--writable")...) + "/")
			check(mountOn(t, c.Nodes[1], mountArgs[0]) + "/") // read-only
		})
	}
}

// A job that rotates files by time must not find an uploaded file newer than a pending one.
func TestFileTimesSurviveUpload(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 2}), peerDurability)
	resume := w.holdUploads()
	w.save(w.a+"small", "data")
	w.save(w.a+"large", randomText(multipartBytes))
	w.save(w.a+"temp", "data")
	w.ok(os.Rename(w.a+"temp", w.a+"renamed"))
	pending := make(map[string]time.Time)
	for _, name := range []string{"small", "large", "renamed"} {
		info, err := os.Stat(w.b + name)
		w.ok(err)
		pending[name] = info.ModTime()
	}
	resume()
	w.sync()
	fresh := mountOn(t, w.c.Nodes[1], bucketURI+w.prefix, w.flags...) + "/"
	for name, want := range pending {
		info, err := os.Stat(fresh + name)
		w.ok(err)
		if !info.ModTime().Equal(want) {
			t.Errorf("%s has the time %v after its upload, want %v", name, info.ModTime(), want)
		}
	}
}

func TestKillEndsStalledStore(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-timeout=10m"}})
	for mode, flags := range map[string][]string{"bucket": nil, "peer": {peerDurability}} {
		t.Run(mode, func(t *testing.T) {
			w := newWriteTest(t, c, flags...)
			for _, call := range []string{"close", "fsync"} {
				testKillDuringStore(w, call)
			}
		})
	}
}

func testKillDuringStore(w writeTest, call string) {
	w.save(w.a+call, "good")
	w.sync()
	stalled := make(chan struct{})
	release := sync.OnceFunc(func() { close(stalled) })
	defer release()
	w.failStores(func() *origin.Fault { return &origin.Fault{Hang: stalled, Status: 503} })
	result := make(chan error, 1)
	go func() {
		result <- w.python(fmt.Sprintf(`import threading
fd = os.open(%[1]q, os.O_WRONLY)
os.write(fd, b"next")
threading.Timer(1, os.kill, [os.getpid(), 9]).start()
os.%[1]s(fd)`, call))
	}()
	select {
	case err := <-result:
		if err == nil || !strings.Contains(err.Error(), "killed") {
			w.Errorf("%s: %v, want a kill", call, err)
		}
	case <-time.After(time.Minute):
		w.Errorf("the killed process is still in %s", call)
	}
	w.c.Origin.SetFault(nil)
	release()
	w.syncAfterLosses()
	w.save(w.a+call, "again")
	w.want(call, "again")
}
