package e2e_test

import (
	"bufio"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
)

func (w writeTest) awaitUnfinishedUploads(want int) {
	w.Helper()
	eventually(w.T, time.Minute, fmt.Sprint(want, " unfinished uploads"), func() (bool, string) {
		got := 0
		for range w.s3.ListIncompleteUploads(w.Context(), bucket, w.prefix, true) {
			got++
		}
		return got == want, fmt.Sprint(got)
	})
}

// A large file is sent while it is being written and then linked into the cache. That must not show,
// whether the program seeks back, truncates or syncs, or the daemon restarts in between.
func TestLargeWritePatterns(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	t.Run("bucket", func(t *testing.T) { newWriteTest(t, c).comparePattern(seed, false) })
	t.Run("bucket-restarts", func(t *testing.T) { newWriteTest(t, c).comparePattern(seed+1, true) })
	t.Run("peer-restarts", func(t *testing.T) { newWriteTest(t, c, peerDurability).comparePattern(seed+2, true) })
}

func (w writeTest) comparePattern(seed uint64, restarts bool) {
	local, view := w.TempDir(), mountOn(w.T, w.c.Nodes[0], bucketURI+w.prefix, "--consistency", "open")
	// The descriptors belong to a child; see TestWritableRestart.
	writer := exec.CommandContext(w.Context(), "python3", "py/patterns.py", fmt.Sprint(seed), local, w.a, view)
	writer.Stderr = w.Output()
	proceed, inErr := writer.StdinPipe()
	paused, outErr := writer.StdoutPipe()
	w.ok(errors.Join(inErr, outErr, writer.Start()))
	rng := rand.New(rand.NewPCG(seed, 0))
	const grown, synced = 0, 2
	for phase, lines := 0, bufio.NewScanner(paused); lines.Scan(); phase++ {
		switch {
		case phase == grown && !slices.Contains(w.flags, peerDurability):
			w.awaitUnfinishedUploads(1)
			w.awaitNote()
		case phase == synced:
			w.sync()
			w.wantLinked()
		}
		if restarts {
			[]func(){w.restart, w.upgrade}[rng.IntN(2)]()
			w.ok(w.c.WaitMembers(len(w.c.Nodes)))
		}
		_, err := fmt.Fprintln(proceed)
		w.ok(err)
	}
	w.ok(writer.Wait())
	want, err := os.ReadFile(local + "/f")
	w.ok(err)
	w.want("f", string(want))
	w.awaitUnfinishedUploads(0)
}

// awaitNote waits until the first node has learned the ID of its upload.
func (w writeTest) awaitNote() {
	waitFor(w.T, "the upload is noted", func() bool {
		notes, _ := filepath.Glob(w.c.Nodes[0].CacheDir + "/notes/*")
		return len(notes) > 0
	})
}

// wantLinked checks that the one open file of the first node is also a file of its cache.
func (w writeTest) wantLinked() {
	waitFor(w.T, "the staging file is in the cache", func() bool {
		staged, _ := filepath.Glob(w.c.Nodes[0].CacheDir + "/open/*")
		cached, _ := filepath.Glob(w.c.Nodes[0].CacheDir + "/objects/*/*.data")
		inode := func(name string) uint64 {
			var st syscall.Stat_t
			_ = syscall.Stat(name, &st) // 0 for a file that has gone
			return st.Ino
		}
		return len(staged) == 1 && slices.ContainsFunc(cached, func(n string) bool { return inode(n) == inode(staged[0]) })
	})
}

// A killed writer's parts do not stay at the origin.
func TestKilledWriterLeavesNoUpload(t *testing.T) {
	w := newWriteTest(t, start(t, cluster.Options{Nodes: 1}))
	w.save(w.a+"f.pt", "good")
	writer := exec.CommandContext(t.Context(), "python3", "-c", `import os, sys, time
os.write(os.open(sys.argv[1], os.O_WRONLY|os.O_TRUNC), bytes(17<<20)); time.sleep(600)`, w.a+"f.pt")
	w.ok(writer.Start())
	w.awaitUnfinishedUploads(1)
	w.ok(writer.Process.Kill())
	_ = writer.Wait() // reports the signal
	w.awaitUnfinishedUploads(0)
	w.want("f.pt", "good")
}
