package e2e_test

import (
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// torchLoop is the loop of docs/guides/checkpoints.md. Its arguments are the mount and the steps.
const torchLoop = `import sys, torch
from pathlib import Path
root = Path(sys.argv[1])
latest = root / "latest"
if latest.exists():
    assert torch.load(root / latest.read_text())["model"].sum() == 1 << 16
for step in sys.argv[2:]:
    path = root / f"step-{step}.pt"
    torch.save({"model": torch.ones(1 << 16)}, path)
    latest.write_text(path.name)
    for old in set(root.glob("step-*.pt")) - {path}:
        old.unlink()
`

func (w writeTest) train(dir string, steps ...string) error {
	_, err := command(w.T, pythonWait, w.c.Tools.Python, append([]string{"-c", torchLoop, dir}, steps...)...)
	return err
}

// wantCheckpoint checks that the bucket has one step, which latest names, and not the other.
func (w writeTest) wantCheckpoint(step, other string) {
	w.Helper()
	name := "step-" + step + ".pt"
	if w.stored("latest") != name || len(w.stored(name)) < 1<<18 || w.stored("step-"+other+".pt") != absent {
		w.Errorf("latest = %q, want only a complete %s", w.stored("latest"), name)
	}
}

// failStores applies a fault to every write of the mounts except that of latest, including those
// to the journal, on which close waits with peer durability.
func (w writeTest) failStores(fault func() *origin.Fault) {
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Op != origin.OpOther || r.Key == "" || strings.HasSuffix(r.Key, "latest") {
			return nil
		}
		return fault()
	})
}

// Debian's torch ignores the result of close.
func TestTorchKeepsItsCheckpoint(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true, Flags: []string{"--origin-timeout=3s"}})
	for mode, flags := range map[string][]string{"bucket": nil, "peer": {peerDurability}} {
		t.Run(mode, func(t *testing.T) {
			w := newWriteTest(t, c, flags...)
			w.ok(w.train(w.a, "1"))
			w.sync()
			w.failStores(func() *origin.Fault { return &origin.Fault{Status: 403} })
			result := make(chan error, 1)
			go func() { result <- w.train(w.a, "2") }()
			w.awaitWaitingCloses(1)
			w.wantCheckpoint("1", "2")
			c.Origin.SetFault(nil)
			w.ok(<-result)
			w.wantSynced()
			w.wantCheckpoint("2", "1")
			testUpgradeDuringTorchSave(w)
		})
	}
}

func testUpgradeDuringTorchSave(w writeTest) {
	reached, release := make(chan struct{}), make(chan struct{})
	signal := sync.OnceFunc(func() { close(reached) })
	w.failStores(func() *origin.Fault {
		signal()
		return &origin.Fault{Hang: release}
	})
	result := make(chan error, 1)
	go func() { result <- w.train(w.a, "3") }()
	select {
	case <-reached:
	case err := <-result:
		w.Fatalf("the job exited early: %v", err)
	}
	n := w.c.Nodes[0]
	w.ok(n.Proc.Signal(syscall.SIGTERM))
	time.AfterFunc(time.Second, func() { close(release) })
	_, err := n.Proc.Wait(time.Minute)
	w.ok(err)
	w.ok(n.Start())
	w.ok(<-result)
	w.wantSynced()
	w.wantCheckpoint("3", "2")
}
