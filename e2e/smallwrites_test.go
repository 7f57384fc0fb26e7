package e2e_test

import (
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

func TestRequestsOfSmallWrites(t *testing.T) {
	t.Run("default", func(t *testing.T) { testRequestsOfSmallWrites(t, 0) })
	t.Run("trusted", func(t *testing.T) { testRequestsOfSmallWrites(t, 1, "--trust-etags") })
}

// saved is the number of requests for each upload that the flags save.
func testRequestsOfSmallWrites(t *testing.T, saved int, flags ...string) {
	const files = 20
	c := start(t, cluster.Options{Nodes: 2, Flags: flags})
	for _, row := range []struct {
		name, program   string
		requests, lists int // for each file
	}{
		{"plain", `save(name)`, 4 - saved, 1},
		// A time that is set after the close takes a second upload, and a look at the file's encryption.
		{"unpacked", `save(name); os.utime(name, (1, 1)); os.chmod(name, 0o600)`, 9 - 2*saved, 1},
		// Three requests take, use and release the lease that gives the rename one winner. One looks for a lock.
		{"renamed", `save(name + ".partial"); os.replace(name + ".partial", name)`, 14 - 2*saved, 2},
		{"exclusive", `f = open(name, "x"); f.write("content"); f.close()`, 7 - saved, 1},
	} {
		t.Run(row.name, func(t *testing.T) {
			w := newWriteTest(t, c)
			w.ok(os.Mkdir(w.b+"d", 0o755))
			dir, err := os.Open(w.a + "d")
			w.ok(err)
			defer dir.Close()
			c.Origin.Reset()
			began := time.Now()
			w.ok(w.startJob("python3", "-c", fmt.Sprintf(`import os
os.chdir(%q)
def save(name):
    with open(name, "w") as f: f.write("content")
for name in map(str, range(%d)): %s`, dir.Name(), files, row.program)).wait())
			// The directory is confirmed every few seconds, however many files it gets.
			isDir := func(r origin.Request) bool { return r.Key == w.prefix+"d/" }
			all := c.Origin.Requests().Where(func(r origin.Request) bool {
				return strings.HasPrefix(r.Key, w.prefix+"d") && !r.Hedge
			})
			ofFiles := all.Where(func(r origin.Request) bool { return !isDir(r) })
			t.Logf("%.2f requests for each file: %v", float64(len(all))/files, all)
			if len(ofFiles) > files*row.requests || len(ofFiles.Of(origin.OpList)) > files*row.lists {
				t.Errorf("requests for %d files: %v", files, ofFiles)
			}
			// For a prefix that ends within a name, MinIO scans the whole directory. A further HEAD costs less.
			isPartial := func(r origin.Request) bool { return !strings.HasSuffix(r.Key, "/") }
			if scans := ofFiles.Of(origin.OpList).Where(isPartial); len(scans) > 0 {
				t.Errorf("listings of partial names: %v", scans)
			}
			if checks := all.Where(isDir); len(checks) > 2+int(time.Since(began).Seconds()) {
				t.Errorf("requests for the directory: %v", checks)
			}
			w.want("d/7", "content")
			w.want("d/7.partial", absent)
		})
	}
}

// The lookup before a creation or rename must find whatever another node has just put at that name.
func testCreationSeesOtherNode(w writeTest) {
	const exclusive = os.O_CREATE | os.O_EXCL
	// These names sort between "crowded" and "crowded/".
	put(w.T, w.c, w.prefix+"crowded.", 120, 1)
	for _, name := range []string{"alone", "crowded"} {
		w.ok(os.Mkdir(w.b+name, 0o755))
		_, err := os.OpenFile(w.a+name, os.O_WRONLY|os.O_CREATE, 0o644)
		w.fails(err, syscall.EISDIR)
	}
	w.save(w.b+"file", "1")
	_, err := os.OpenFile(w.a+"file", exclusive, 0o644)
	w.fails(err, syscall.EEXIST)
	w.ok(w.write(w.a+"fil", "2", exclusive).Close())
	w.save(w.b+"source", "3")
	w.ok(syscall.Rename(w.a+"source", w.a+"target"))
	w.want("target", "3")

	// A confirmed directory must not come back after another node has removed it.
	w.save(w.a+"alone/first", "4")
	f := w.create(w.a+"alone/second", "5")
	w.ok(os.RemoveAll(w.b + "alone"))
	w.fails(f.Close(), syscall.ESTALE)
	w.syncAfterLosses()
	w.want("alone/second", absent)
}
