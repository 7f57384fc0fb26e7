package e2e_test

import (
	"net/http"
	"sync"
	"testing"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// An upload changes a file's version tag, which a restarted daemon must not mistake for a replacement.
// A real replacement of the same size must still be noticed.
func TestUploadedFileKeepsItsInodeAfterRestart(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 2, Keeper: true}), peerDurability)
	w.save(w.a+"kept", "old")
	w.save(w.a+"replaced", "old")
	w.ok(w.pausedAt(`kept = open("kept")
replaced = open("replaced")
before = {f.name: os.fstat(f.fileno()).st_ino for f in (kept, replaced)}
pause()
assert os.stat("kept").st_ino == before["kept"], "a second inode"
assert os.stat("replaced").st_ino != before["replaced"], "the old inode"
assert kept.read() == "old"`, func() {
		w.wantSynced()
		w.upgrade()
		w.save(w.b+"replaced", "new")
		w.wantSynced()
	}))
	w.want("replaced", "new")
}

// The same holds for a file that no lookup has reached between the restart and the rename of its directory.
func TestUploadedFileFollowsRenameAfterRestart(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 2, Keeper: true}), peerDurability)
	release := make(chan struct{})
	resume := sync.OnceFunc(func() { close(release) })
	defer resume()
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Method == http.MethodPut && r.Key == w.prefix+"new/file" {
			return &origin.Fault{Hang: release}
		}
		return nil
	})
	w.ok(w.pausedAt(`os.mkdir("old")
f = open("old/file", "wb", buffering=0)
f.write(b"first")
os.fsync(f.fileno())
pause()
os.rename("old", "new")
f.write(b" second")
f.close()`, func() {
		w.wantSynced()
		w.upgrade()
	}))
	resume()
	w.want("new/file", "first second")
}
