package stress

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// manyGroups joins 65,536 groups, which makes its status in /proc slow to read. Each of argv[1] threads then
// opens and closes argv[2] with the mode argv[3] until an alarm kills the process. "{}" is the thread's number.
const manyGroups = `
import os, signal, sys, threading
os.setgroups(range(10**9, 10**9 + 65536))
threading.stack_size(256 << 10)
start = threading.Event()
def work(i):
    start.wait()
    while True:
        open(sys.argv[2].format(i), sys.argv[3]).close()
for i in range(int(sys.argv[1])):
    threading.Thread(target=work, args=[i], daemon=True).start()
signal.alarm(4)
start.set()
signal.pause()
`

func runWithManyGroups(threads int, path, mode string) error {
	out, _ := exec.Command("python3", "-c", manyGroups, fmt.Sprint(threads), path, mode).CombinedOutput()
	if len(out) > 0 { // the exit status shows only the kill
		return errors.New(string(out))
	}
	return nil
}

// groupOpens opens a file from many threads of a process that is expensive to inspect.
func (a *attacker) groupOpens(context.Context) error {
	a.addRandom("file", 8<<20)
	return runWithManyGroups(a.between(500, 1000), filepath.Join(a.homeDir(), "file"), "rb")
}

// groupCloses keeps many closes of such a process waiting.
func (a *attacker) groupCloses(context.Context) error {
	dir, err := a.publish(a.prefix(), map[string]string{"writable": "true"})
	if err != nil {
		return err
	}
	return runWithManyGroups(a.between(250, 500), filepath.Join(dir, refusedName+"{}"), "wb")
}

// throttled reads more objects at once than a node has origin slots, while the origin throttles them. The
// other node owns half of them, and does not know the tenant.
func (a *attacker) throttled(context.Context) error {
	a.addRandom("file", 1)
	dir, err := a.publishWithKeys(a.key(a.prefix()))
	if err != nil {
		return err
	}
	name := fmt.Sprint(throttledName, time.Now().Add(attackTime).UnixMilli(), "-")
	files := a.between(200, 400)
	for i := range files {
		a.addRandom(fmt.Sprint(name, i), 64<<10)
	}
	return each(context.Background(), files, files, func(i int) error {
		_, err := os.ReadFile(filepath.Join(dir, fmt.Sprint(name, i)))
		return err
	})
}

// encrypted reads objects that the ordinary tenant has cached, and that only it may decrypt.
func (a *attacker) encrypted(context.Context) (err error) {
	const files = 8 // so that each node owns some
	for i := range files {
		a.addRandom(fmt.Sprint(encryptedName, i), 1000)
	}
	ordinary := a.run.ordinary
	theirs, err := ordinary.publishWithKeys(a.key(a.prefix()))
	if err != nil {
		return a.run.recordHarm(err)
	}
	defer func() { err = errors.Join(err, ordinary.unpublish(theirs)) }()
	own, err := a.publishWithKeys(a.key(a.prefix()))
	if err != nil {
		return err
	}
	return each(context.Background(), files, files, func(i int) error {
		name := fmt.Sprint("/", encryptedName, i)
		if _, err := os.ReadFile(theirs + name); err != nil {
			return a.run.recordHarm(err)
		}
		if _, err := os.ReadFile(own + name); err != nil {
			return err
		}
		return a.run.recordHarm(errors.New("a tenant without kms:Decrypt has read an object"))
	})
}

// unsaved creates the hidden directory of a shared directory before another user's writer is killed there.
func (a *attacker) unsaved(context.Context) error {
	const nobody = 65534
	shared := filepath.Join(a.run.sharedDir, fmt.Sprint(a.namespace, "-", a.round))
	hidden := filepath.Join(shared, ".shardwell-unsaved")
	dir := shared + ".mount"
	err := errors.Join(os.MkdirAll(hidden, 0o700), os.Chown(hidden, nobody, nobody), os.Mkdir(dir, 0o755))
	if err != nil {
		return err
	}
	node := a.run.cluster.Nodes[0]
	if _, err := node.Run("mount", "file://"+shared, dir, "--writable"); err != nil {
		return err
	}
	const killed = `import os, sys; f = open(sys.argv[1], "wb", 0); f.write(b"\0"); os.kill(os.getpid(), 9)`
	_ = exec.Command("python3", "-c", killed, dir+"/keys.pt").Run() // always fails
	time.Sleep(holdTime)
	_, err = node.Run("umount", dir)
	if copies, _ := filepath.Glob(hidden + "/*"); len(copies) > 0 {
		return a.run.recordHarm(errors.New("another user's directory has " + strings.Join(copies, ", ")))
	}
	return err
}
