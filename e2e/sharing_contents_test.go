package e2e_test

import (
	"fmt"
	"net/http"
	"os"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Programs set a file's time before or after they close it, and some rename it then.
func testSetTimesAcrossNodes(w writeTest) {
	source := w.TempDir()
	set := time.Unix(1_600_000_000, 0)
	sizes := []int{0, 10, 2 << 20, multipartBytes}
	for _, size := range sizes {
		name := fmt.Sprint(source, "/", size)
		w.ok(os.WriteFile(name, []byte(randomText(size)), 0o644))
		w.ok(os.Chtimes(name, set, set))
	}
	w.ok(w.shell(fmt.Sprintf(`set -e; cp -rp %[1]s cp; rsync -rt %[1]s/ rsync; cp -r %[1]s later
ls -l %[2]slater; touch -c -r %[1]s/0 later/*`, source, w.b)))
	_, err := w.c.Nodes[0].Command("sync", w.a)
	w.ok(err)
	for _, dir := range []string{"cp/", "rsync/", "later/"} {
		for _, size := range sizes {
			name := fmt.Sprint(dir, size)
			for _, mount := range []string{w.a, w.b} {
				info, err := os.Stat(mount + name)
				w.ok(err)
				if !info.ModTime().Equal(set) {
					w.Errorf("%s has the time %v", mount+name, info.ModTime())
				}
			}
			w.wantMounted(name, randomText(size))
		}
	}
}

func TestSetTimesInDirectoryOrigin(t *testing.T) {
	shared := t.TempDir()
	c := start(t, cluster.Options{Nodes: 2, Flags: []string{"--origin-dir", shared}})
	for name, flags := range map[string][]string{"bucket": {"--writable"}, "peer": {"--writable", peerDurability}} {
		t.Run(name, func(t *testing.T) {
			mounts := mount(t, c, "file://"+shared+"/"+name, flags...)
			testSetTimesAcrossNodes(writeTest{T: t, c: c, a: mounts[c.Nodes[0]] + "/", b: mounts[c.Nodes[1]] + "/"})
		})
	}
}

// TensorBoard reopens its file for each record. A reader gets all records, and their number does not set that of stores.
func testReaderRecallsAppends(w writeTest) {
	const steps = 40
	trial, reader := w.console(w.a), w.console(w.b)
	w.c.Origin.Reset()
	for round := 1; round <= 3; round++ {
		trial.do(fmt.Sprintf(`for _ in range(%d): f = open("1.tfevents.2", "ab"); f.write(b"\0"); f.close()`, steps))
		reader.do(fmt.Sprintf(`assert len(open("1.tfevents.2", "rb").read()) == %d`, round*steps))
	}
	isStore := func(r origin.Request) bool { return r.Method == http.MethodPut && r.Key == w.prefix+"1.tfevents.2" }
	if stores := w.c.Origin.Requests().Where(isStore); len(stores) > steps/4 {
		w.Errorf("the file was stored %d times", len(stores))
	}
}

// The parent still has the file open. A checkpoint waits for its close.
func testChildsCloseStores(w writeTest) {
	w.save(w.a+"model.pt", "old")
	parent := w.console(w.a)
	parent.do(`files = [open(name, "wb", 0) for name in ("results", "model.pt")]`)
	parent.do(`if os.fork() == 0: [(f.write(b"child"), f.close()) for f in files]; os._exit(0)`)
	parent.do(`os.wait()`)
	w.console(w.b).do(`assert open("results").read() == "child" and open("model.pt").read() == "old"`)
}

// Passthrough would keep the reader at the end of the cached version.
func testFollowerOfCachedFile(w writeTest) {
	for _, name := range []string{"trace.bin", "1.tfevents.2"} {
		w.put(name, string(make([]byte, 1<<20)))
		follower := w.console(w.a)
		follower.do(fmt.Sprintf(`import time; name = %q`, name))
		follower.do(`for _ in range(5): open(name, "rb").read(); time.sleep(0.1)`) // until the disk has it
		follower.do(`f = open(name, "rb", 0); f.read()`)
		w.ok(w.shell("printf more >>" + name))
		follower.do(`assert f.read(9) == b"more"`)
	}
}

// Python's Pool kills workers that have saved their results, but have not closed them.
func testKilledWriterHadFinished(w writeTest) {
	w.save(w.a+"half.pt", "previous")
	worker := w.console(w.a)
	worker.do(`import zipfile; whole = open("whole.pt", "wb", 0); half = open("half.pt", "wb", 0)`)
	worker.do(`archives = [zipfile.ZipFile(f, "w") for f in (whole, half)]`)
	worker.do(`[z.writestr("data", "tensor") for z in archives]; archives[0].close()`)
	worker.kill()
	w.console(w.b).do(`import zipfile; assert zipfile.ZipFile("whole.pt").read("data") == b"tensor"`)
	w.syncAfterLosses()
	w.want("half.pt", "previous")
}

func testFollowerLearnsOfGrowth(w writeTest) {
	w.save(w.a+"log", "1\n")
	w.save(w.a+"script", "a\nb\n")
	follower := w.console(w.b)
	follower.do(`import signal, time; signal.alarm(30); log = open("log", "rb", 0); assert log.read() == b"1\n"`)
	follower.do(`import os; script = open("script", "rb", 0); assert script.read(2) == b"a\n"`)
	w.ok(w.shell("sed -i s/a/longer/ script && echo 2 >>log"))
	follower.expect("ESTALE", `while not log.read(1): time.sleep(0.05)`)
	follower.do(`time.sleep(1); assert os.fstat(script.fileno()).st_size == 4 and script.read() == b"b\n"`)
}

// GCS and R2 take one change a second for a name, and answer the others with status 429.
func testRateLimitedSaves(w writeTest) {
	var files []*os.File
	for i := range 5 {
		mount := mountOn(w.T, w.c.Nodes[i%len(w.c.Nodes)], bucketURI+w.prefix, w.flags...)
		files = append(files, w.create(mount+"/config.json", fmt.Sprint(i)))
	}
	var mu sync.Mutex
	var changedAt time.Time
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Method != http.MethodPut || r.Key != w.prefix+"config.json" {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		if time.Since(changedAt) >= time.Second {
			changedAt = time.Now()
			return nil
		}
		return &origin.Fault{Status: http.StatusTooManyRequests}
	})
	var closes errgroup.Group
	for _, f := range files {
		closes.Go(f.Close)
	}
	w.ok(closes.Wait())
	w.want("config.json", "4")
}
