package e2e_test

import (
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
)

func TestNewFileKeepsItsOwnerAcrossARestart(t *testing.T) {
	shared := reachableDir(t)
	c := start(t, cluster.Options{Nodes: 1, Keeper: true, Flags: []string{"--origin-dir", shared}})
	n := c.Nodes[0]
	dir := mountOn(t, n, "file://"+shared, "--writable", "--allow-other")
	// A child holds the file, because a process that has it open cannot start another while the daemon is down.
	const save = `import os, sys
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
os.fchown(fd, 1001, 2001)
os.fchmod(fd, 0o660)
os.write(fd, b"weights")
print(flush=True)
sys.stdin.read()
os.close(fd)`
	writer := exec.CommandContext(t.Context(), c.Tools.Python, "-c", save, dir+"/model.bin")
	proceed, err := writer.StdinPipe()
	must(t, err)
	written, err := writer.StdoutPipe()
	must(t, err)
	must(t, writer.Start())
	_, err = written.Read(make([]byte, 1))
	must(t, err)
	must(t, n.Crash())
	must(t, n.Start())
	must(t, proceed.Close())
	must(t, writer.Wait())
	wantSameLines(t, "the origin", administrator.run(t, shared, "stat -c '%u:%g %a' model.bin"), "1001:2001 660\n")
}

// A node without peers stores each file under a temporary name, which the journal then renames.
func TestFileOfAPrivateDirectoryNeverPassesThroughTheRoot(t *testing.T) {
	shared := reachableDir(t)
	c := start(t, cluster.Options{Nodes: 1, Flags: []string{"--origin-dir", shared}})
	administrator.run(t, shared, "mkdir -m 700 closed; chown 1001 closed")
	dir := mountOn(t, c.Nodes[0], "file://"+shared, "--writable", "--allow-other", peerDurability)
	watch, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	must(t, err)
	defer unix.Close(watch)
	_, err = unix.InotifyAddWatch(watch, shared, unix.IN_CREATE|unix.IN_MOVED_TO)
	must(t, err)

	people[0].run(t, dir, "echo 1 >closed/f; echo 2 >>closed/f")
	_, err = c.Nodes[0].Command("sync", dir)
	must(t, err)
	events := make([]byte, 64<<10)
	n, err := unix.Read(watch, events)
	must(t, err)
	for name := range strings.SplitSeq(string(events[:n]), "\x00") {
		if strings.HasPrefix(name, ".shardwell-journal-") && name != ".shardwell-journal-private" {
			t.Errorf("%s has appeared in the root", name)
		}
	}
	const look = "cat closed/f; stat -c '%u %a' closed/f .shardwell-journal-private; ls -A .shardwell-journal-private"
	if got, want := administrator.run(t, shared, look), "1\n2\n1001 644\n0 700\n"; got != want {
		t.Errorf("the origin has %q, want %q", got, want)
	}
	if got := administrator.run(t, dir, "ls -A"); got != "closed\n" {
		t.Errorf("the mount lists %q", got)
	}
}
