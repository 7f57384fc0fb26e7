package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// The next stage of a pipeline starts when the program has exited.
func testExitWaitsForStore(w writeTest) {
	w.save(w.a+"best.json", "old\n")
	w.failStores(func() *origin.Fault { return &origin.Fault{Status: 403} })
	program := w.startJob("sh", "-c", "exec /bin/echo new >"+w.a+"best.json")
	creator := w.startJob("sh", "-c", "exec /bin/echo part >"+w.a+"part-2")
	w.awaitWaitingCloses(2)
	time.Sleep(8 * time.Second) // longer than the grace of an exiting process
	if program.ended() || creator.ended() {
		w.Error("a program has exited while other nodes miss its output")
	}
	w.c.Origin.SetFault(nil)
	w.ok(program.wait())
	w.ok(creator.wait())
	w.want("best.json", "new\n")
	w.want("part-2", "part\n")
}

// The kernel kills the daemon as soon as the container's first process has exited.
func TestContainerEndsWithItsJob(t *testing.T) {
	const steps = 40
	const job = `"$0" mount "file://$1" "$2" --writable --background --cache-dir "$3/cache" --control-socket "$3/socket" &&
		for step in $(seq "$4"); do echo step >>"$2/events.out.tfevents"; done`
	tools, err := cluster.Prepare()
	must(t, err)
	stored := t.TempDir()
	container := exec.Command("unshare", "--pid", "--fork", "--mount-proc",
		"sh", "-c", job, tools.Shardwell, stored, t.TempDir(), t.TempDir(), fmt.Sprint(steps))
	if out, err := container.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	log, err := os.ReadFile(stored + "/events.out.tfevents")
	if got := strings.Count(string(log), "step\n"); got != steps {
		t.Errorf("%d of %d steps are stored: %v", got, steps, err)
	}
}

// A bucket's policy for a directory must also cover the copies of its files.
func testBackupsStayInTheirDirectory(w writeTest) {
	w.ok(os.Mkdir(w.a+"hr", 0o755))
	w.save(w.a+"hr/salaries.csv", "secret")
	job := w.console(w.a)
	job.do(`files = [open("hr/" + name, "wb", 0) for name in ("salaries.csv", "model.pt")]; [f.write(b"new") for f in files]`)
	job.kill()
	w.syncAfterLosses()
	var copies int
	for o := range w.s3.ListObjects(w.Context(), bucket, minio.ListObjectsOptions{Prefix: w.prefix, Recursive: true}) {
		name := strings.TrimPrefix(o.Key, w.prefix)
		if strings.HasPrefix(name, "hr/"+unsavedDir) {
			copies++
		} else if o.Size > 0 && name != "hr/salaries.csv" && name != journalName {
			w.Errorf("%s has data outside the directory", name)
		}
	}
	if copies != 2 {
		w.Errorf("the directory has %d copies, want 2", copies)
	}
	w.console(w.b).do(`assert os.listdir("hr") == ["salaries.csv"]; os.remove("hr/salaries.csv"); os.rmdir("hr")`)
	w.console(w.a).do(`assert os.listdir() == []`)
}
