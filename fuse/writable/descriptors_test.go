package writable_test

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/base/machinetest"
	"github.com/shardwell/shardwell/fuse/writable/pattern"
)

// A process opens, duplicates, inherits and closes descriptors of one file at random. The origin must have each
// record when the last descriptor of the open call that wrote the record has been closed.
func TestLastCloseOfEachOpenStores(t *testing.T) {
	m := newMount(t)
	t.Log("seed", *seed)
	// The delay keeps a store in the background from passing the test.
	m.setFault(func(ctx context.Context) error { return backoff.Sleep(ctx, 3*time.Millisecond) })
	m.ok(m.python(`import random
rng = random.Random(sys.argv[1])
records = {}  # by descriptor; duplicates share a list
open("f", "w").close()
for step in range(1000):
    action = rng.choice(4 * ["open", "dup", "dup2", "write", "write", "close", "close"] + ["fork"])
    fd, target = rng.choices(list(records) or [None], k=2)
    closed = []
    if fd is None or action == "open" and len(records) < 5:
        records[os.open("f", os.O_WRONLY | rng.choice([0, os.O_APPEND]))] = []
    elif action == "dup" and len(records) < 5:
        records[os.dup(fd)] = records[fd]
    elif action == "dup2":
        os.dup2(fd, target)
        closed = records[target]
        records[target] = records[fd]
    elif action == "write":
        records[fd].append(b"<%d>" % step)
        if rng.random() < 0.5: os.lseek(fd, 0, os.SEEK_END)
        os.pwrite(fd, records[fd][-1], os.fstat(fd).st_size)
    elif action == "fork":  # the child goes on alone
        wait, notify = os.pipe()
        if os.fork():
            for fd in *records, notify: os.close(fd)
            os._exit(os.wait()[1] != 0)
        os.close(notify)
        os.read(wait, 1)
    else:
        os.close(fd)
        closed = records.pop(fd)
    if not any(closed is others for others in records.values()):
        stored = open(sys.argv[2] + "f", "rb").read()
        assert all(record in stored for record in closed), (step, action, closed)`, fmt.Sprint(*seed), m.origin).Run())
}

// NumPy closes a duplicate after each array, and a NamedTemporaryFile is often opened a second time.
func TestCloseOfDuplicateStoresNoCheckpoint(t *testing.T) {
	m := newMount(t)
	m.ok(os.WriteFile(m.origin+"model", []byte("good"), 0o644))
	_ = m.python(`os.open("model", os.O_WRONLY)
fd = os.open("model", os.O_WRONLY)
os.write(fd, b"torn")
os.close(os.dup(fd))
os.kill(os.getpid(), 9)`).Run()
	m.sync()
	m.wantStored("model", "good")
	m.wantCopies("*.killed", "torn")
}

func TestIdleDescriptorHidesNoChangeOfAnotherMount(t *testing.T) {
	m := newMount(t)
	other := mountOrigin(t, m.origin, pattern.None)
	t.Log("seed", *seed)
	m.ok(m.python(`import random
random.seed(sys.argv[1])
names, want = ["f", sys.argv[2] + "/f"], ""
for step in range(40):
    mode = random.choice("aaw")
    with open(random.choice(names), mode) as f: f.write(f"{step:3}")
    want = (want if mode == "a" else "") + f"{step:3}"
    os.open(random.choice(names), os.O_WRONLY|os.O_APPEND)
    assert open(random.choice(names)).read() == want, step
os.open("f", os.O_WRONLY)
os.unlink(names[1])
assert os.listdir() == [] and not os.path.exists("f")`, fmt.Sprint(*seed), other.session.Dir()).Run())
}

// Each command of a redirected loop would otherwise upload the whole file.
func TestRedirectedCommandsShareOneStore(t *testing.T) {
	m := newMount(t)
	m.ok(m.python(`os.system("for i in 1 2 3 4 5; do head -c 1 /dev/zero; done >out")`).Run())
	if n := m.stores.Load(); n != 1 {
		t.Errorf("%d stores, want 1", n)
	}
}

// The backend sends a file to the nodes that will serve it, unless it is a log that may grow.
func TestFinishedOutputIsNotStoredAsALog(t *testing.T) {
	for script, wantLog := range map[string]bool{
		"seq 1000 >f":                   false,
		"{ echo 1; seq 1000; } >f":      false,
		"flock lock seq 1000 >f":        false,
		"{ seq 1000; mv tmp f; } >tmp":  false,
		"{ seq 1000; mv tmp f; } >>tmp": false,
		"seq 1000 >>f":                  true,
		"{ seq 1000; sync f; } >f":      true,
		"seq 1000 >f; seq 1000 >>f":     true,
		"{ seq 9; sync f; seq 9; } >f":  false,
	} {
		for _, shell := range []string{"sh", "bash"} {
			t.Run(shell+" "+script, func(t *testing.T) {
				machinetest.Need(t, machinetest.Program(shell), machinetest.Program("flock"))
				m := newMount(t)
				m.ok(m.python(`os.execvp(sys.argv[1], sys.argv[1:])`, shell, "-c", script).Run())
				if isLog, _ := m.logs.Load("f"); isLog != wantLog {
					t.Errorf("IsLog = %v, want %v", isLog, wantLog)
				}
			})
		}
	}
}
