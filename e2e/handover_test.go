package e2e_test

import (
	"errors"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/load"
)

// begin starts a scenario for the duration of the test.
func begin(t *testing.T) *load.Scenario {
	t.Helper()
	s, err := load.StartScenario(seed)
	t.Cleanup(func() {
		if t.Failed() && s.C != nil {
			t.Log("logs:\n" + s.C.Logs(25))
		}
		if err := s.Close(); err != nil {
			t.Errorf("clean-up: %v", err)
		}
	})
	must(t, err)
	return s
}

// finish stops the workload and checks that no call failed.
func finish(t *testing.T, s *load.Scenario) {
	t.Helper()
	r, err := s.Stop()
	must(t, err)
	if r.Failed > 0 || r.Ops < int64(10*len(s.Kills)) {
		t.Errorf("%d calls, %d restarts, %d failures: errors %q, wrong bytes %q", r.Ops, len(s.Kills), r.Failed, r.Errors, r.Wrong)
	}
	t.Logf("%d calls over %d restarts", r.Ops, len(s.Kills))
}

// SEMANTICS I4: If `shardwell-keeper` holds a mount, calls on the mount block while the daemon is killed, restarted
// or upgraded, and succeed once the daemon is back. File descriptors, memory mappings and directory offsets remain
// valid. The calls fail if no daemon returns within the keeper's `--reconnect-timeout`.
func TestDaemonsAreKilledUnderReaders(t *testing.T) {
	s := begin(t)
	for i := range 30 {
		if i == 15 {
			must(t, s.Node.ReplaceKeeper())
		}
		must(t, s.Kill(200*time.Millisecond))
	}
	finish(t, s)
}

// Upgrades and downgrades do not disturb readers, with or without a standby daemon.
func TestUpgradesUnderReaders(t *testing.T) {
	s := begin(t)
	programs := []string{filepath.Join(t.TempDir(), "shardwell"), s.C.Tools.Shardwell}
	must(t, load.BuildNext(s.C.Tools, programs[0]))
	for i := range 6 {
		must(t, s.Upgrade(programs[i%2], i%3 == 1))
	}
	if r, err := s.Node.Run("status", "--json"); err != nil || strings.Contains(r.Stdout, `"version": "next"`) {
		t.Errorf("after an even number of upgrades: %v, %s", err, r.Stdout)
	}
	finish(t, s)
}

// SEMANTICS I4: If `shardwell-keeper` holds a mount, calls on the mount block while the daemon is killed, restarted
// or upgraded, and succeed once the daemon is back. File descriptors, memory mappings and directory offsets remain
// valid. The calls fail if no daemon returns within the keeper's `--reconnect-timeout`.
func TestKeeperReconnectTimeout(t *testing.T) {
	const giveUp = 2 * time.Second
	c := start(t, cluster.Options{Nodes: 1, Keeper: true})
	n := c.Nodes[0]
	must(t, n.ReplaceKeeper("--reconnect-timeout", giveUp.String()))
	objects := put(t, c, "d/", 2, 3<<20)
	dir := mountOn(t, n, "s3://"+bucket+"/d")
	must(t, n.Crash())
	var st unix.Stat_t
	began := time.Now()
	err := unix.Stat(filepath.Join(dir, "0000"), &st)
	if took := time.Since(began); (!errors.Is(err, syscall.ECONNABORTED) && !errors.Is(err, syscall.ENOTCONN)) || took > 30*time.Second {
		t.Errorf("got %v after %v", err, took)
	}
	must(t, n.Start())
	again := mountOn(t, n, "s3://"+bucket+"/d")
	must(t, readAll(map[int]string{0: again}, "d/", objects))
	must(t, n.Umount(again))
	if _, err := n.Run("umount", dir); err != nil {
		t.Errorf("unmount the dead mount: %v", err)
	}
	if _, err := n.Run("mount", "s3://"+bucket+"/d", dir); err != nil {
		t.Errorf("mount over the dead mount: %v", err)
	}
	must(t, n.Umount(dir))
}
