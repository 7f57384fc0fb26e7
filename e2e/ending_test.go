package e2e_test

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// copyMounts starts a process whose mount namespace has private copies of all mounts, like a container.
func copyMounts(t *testing.T) {
	holder := exec.CommandContext(t.Context(), "sleep", "infinity")
	holder.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	must(t, holder.Start())
	t.Cleanup(func() { _ = holder.Wait() }) // it was killed
}

func TestCommandsEndDespiteCopiesOfMounts(t *testing.T) {
	for name, keeper := range map[string]bool{"alone": false, "keeper": true} {
		t.Run(name, func(t *testing.T) {
			c := start(t, cluster.Options{Nodes: 2, Keeper: keeper})
			objects := put(t, c, "d/", 1, 1000)
			run := func(n *cluster.Node, args ...string) {
				t.Helper()
				_, err := n.RunWithin(45*time.Second, args...) // before an unused copy expires
				must(t, err)
			}
			for i, access := range []string{"--writable", "--writable=false"} {
				n := c.Nodes[i]
				dir := mountOn(t, n, bucketURI+"d", access)
				copyMounts(t)
				run(n, "umount", dir)
				run(n, "mount", bucketURI+"d", dir, access)
				copyMounts(t)
				must(t, syscall.Unmount(dir, 0))
				run(n, "mount", bucketURI+"d", dir, access)
				copyMounts(t)
				run(n, "status", dir)
				must(t, readAll(map[int]string{0: dir}, "d/", objects))
			}
			run(c.Nodes[1], "drain")
			_, err := c.Nodes[1].Proc.Wait(time.Minute)
			must(t, err)
			must(t, c.Nodes[0].Stop())
			must(t, c.Nodes[0].Start())
			mountOn(t, c.Nodes[0], bucketURI+"d")
		})
	}
}

func TestCommandsEndOnAFrozenNode(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1})
	n := c.Nodes[0]
	put(t, c, "d/", 1, 1000)
	uri := bucketURI + "d"
	dir := mountOn(t, n, uri)
	unused := mountOn(t, n, uri)
	var commands sync.WaitGroup
	run := func(args ...string) {
		commands.Go(func() {
			r, _ := n.RunWithin(90*time.Second, args...)
			if r.Code != 1 || !strings.Contains(r.Stderr, "the node does not respond: its process is frozen") {
				t.Errorf("%q: exit code %d: %s", args, r.Code, r.Stderr)
			}
		})
	}
	reached := make(chan struct{})
	signal := sync.OnceFunc(func() { close(reached) })
	c.Origin.SetFault(func(origin.Request) *origin.Fault {
		signal()
		return &origin.Fault{Hang: t.Context().Done()}
	})
	run("mount", bucketURI+"running", t.TempDir())
	<-reached
	must(t, n.Proc.Signal(syscall.SIGSTOP))
	defer func() { must(t, n.Proc.Signal(syscall.SIGCONT)) }()
	for _, args := range [][]string{
		{"status"}, {"status", dir}, {"drain"}, {"doctor"}, {"refresh", uri}, {"warm", uri}, {"warm", dir + "/sub"},
		{"get", uri, t.TempDir()}, {"mount", uri, t.TempDir()}, {"mount", uri, t.TempDir(), "--background"},
		{"mount", uri, dir + "/nested"}, {"umount", dir + "/other"},
	} {
		run(args...)
	}
	if _, err := n.Run("umount", unused); err != nil {
		t.Error(err)
	}
	commands.Wait()
}

func TestClaimEndsWithItsMount(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, CacheSize: "64Mi"})
	n := c.Nodes[0]
	objects := put(t, c, "old/", 10, 4<<20)
	put(t, c, "new/", 10, 4<<20)
	must(t, readAll(mount(t, c, bucketURI+"old"), "old/", objects))
	must(t, n.Stop())
	must(t, n.Start())
	_, err := n.Run("warm", bucketURI+"new")
	must(t, err)
}

func TestStopFreezesNoMountForAnother(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	n := c.Nodes[0]
	w := newWriteTest(t, c)
	wantNoTimeout := func() {
		t.Helper()
		_, err := n.Proc.Wait(time.Minute)
		w.ok(err)
		if log := n.Proc.Output(); strings.Contains(log, "is running: context deadline exceeded") {
			t.Errorf("the stop waited until its timeout:\n%s", tail(log, 2000))
		}
		w.ok(n.Start())
	}

	// A close that has failed does not delay the stop.
	w.failStores(func() *origin.Fault { return &origin.Fault{Status: 503} })
	writer := w.startWriter("failing", "os.close(fd)")
	w.awaitWaitingCloses(1)
	w.ok(n.Proc.Signal(syscall.SIGTERM))
	wantNoTimeout()
	c.Origin.SetFault(nil)
	w.ok(writer.wait())
	w.want("failing", newData)

	// A slow one does, but the other mounts keep working meanwhile.
	resume := w.closeStalled(w.create(w.a+"slow", "new"), 1)
	w.ok(n.Proc.Signal(syscall.SIGTERM))
	waitFor(t, "the node is stopping", func() bool {
		_, err := os.Stat(n.Socket)
		return err != nil
	})
	w.ok(w.startJob("sh", "-c", "ls $0 && ls $0 && ls $0", w.b).wait())
	w.ok(resume())
	wantNoTimeout()
}
