package e2e_test

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/origin"
	"github.com/shardwell/shardwell/objstore"
)

// SEMANTICS D50: Mounts, `get`, `warm` and `snapshot` see a renamed directory under its new name either whole or not at
// all. An interrupted rename loses no file.
func testRenamedDirectoryAppearsWhole(w writeTest) {
	const files = 6
	w.saveMany("tmp", files)
	reached, release := make(chan struct{}), make(chan struct{})
	signal := sync.OnceFunc(func() { close(reached) })
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		if key != fmt.Sprint("final/", files-1) {
			return nil
		}
		signal()
		return &origin.Fault{Hang: release}
	})
	mover := w.console(w.a)
	mover.send(`os.rename("tmp", "final")`)
	<-reached
	other := w.c.Nodes[1]
	readOnly := mountOn(w.T, other, bucketURI+w.prefix, "--consistency", "open")
	w.console(readOnly).do(`assert os.listdir() == ["tmp"] and not os.path.exists("final")`)
	w.console(w.b).do(fmt.Sprintf(`assert not os.path.exists("final") or len(os.listdir("final")) == %d`, files))
	copied := w.TempDir()
	_, err := other.Run("get", bucketURI+w.prefix, copied)
	w.ok(err)
	for name := range w.contents(copied + "/") {
		if strings.Contains(name, "final") {
			w.Errorf("get has copied %s", name)
		}
	}
	close(release)
	if got := mover.result(); got != "ok" {
		w.Fatalf("the rename returns %s", got)
	}
	w.wantNoHiddenObjects()
	w.console(w.b).do(fmt.Sprintf(`assert os.listdir() == ["final"] and len(os.listdir("final")) == %d`, files))
}

// safetensors renames its temporary file before it closes it.
func testOpenFileIsSentOnce(w writeTest) {
	const size = 4 * objstore.MinPartBytes
	var sent atomic.Int64
	w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
		if r.Part && r.Method == http.MethodPut && !r.Copy {
			sent.Add(1)
		}
		return nil
	})
	defer w.c.Origin.SetFault(nil)
	content := randomText(size)
	f, err := os.OpenFile(w.a+".tmp", os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	w.ok(err)
	_, err = f.WriteString(content)
	w.ok(errors.Join(err, os.Rename(w.a+".tmp", w.a+"model")))
	w.wantLinked()
	cached, _ := filepath.Glob(w.c.Nodes[0].CacheDir + "/objects/*/*.data")
	cached = slices.DeleteFunc(cached, func(name string) bool {
		info, err := os.Stat(name)
		return err != nil || info.Size() != size
	})
	if len(cached) != 1 {
		w.Errorf("the cache has the file %d times", len(cached))
	}
	w.ok(f.Close())
	w.c.Origin.Reset()
	if got, err := os.ReadFile(w.a + "model"); string(got) != content {
		w.Errorf("the mount has %.20q, %v", got, err)
	}
	isModel := func(r origin.Request) bool { return r.Key == w.prefix+"model" }
	if gets := w.c.Origin.Requests().Of(origin.OpGet).Where(isModel); len(gets) > 0 {
		w.Errorf("reading the renamed file sent %v", gets)
	}
	if got := w.contents(w.b); !maps.Equal(got, map[string]string{"./": "", "model": content}) {
		w.Errorf("the other mount has %.20q", got)
	}
	if want := int64(size / objstore.MinPartBytes); sent.Load() != want {
		w.Errorf("%d parts were uploaded, want %d", sent.Load(), want)
	}
}

func testAbandonedArrivalInRenamedDirectory(w writeTest) {
	hint, marker := objstore.ArrivalKeys(w.prefix + "run/final/")
	for _, key := range []string{hint, marker, w.prefix + "run/kept"} {
		_, err := w.c.Origin.PutBytes(w.Context(), bucket, key, nil)
		w.ok(err)
	}
	w.console(w.a).do(`os.rename("run", "moved"); assert os.listdir("moved") == ["kept"]`)
	w.wantNoHiddenObjects()
	w.console(w.b).do(`os.unlink("moved/kept"); os.rmdir("moved"); assert os.listdir() == []`)
}

// backUp copies the objects under a prefix with their metadata, and deletes nothing.
func (w writeTest) backUp(from, to string, includes func(key string) bool) {
	w.Helper()
	for o := range w.s3.ListObjects(w.Context(), bucket, minio.ListObjectsOptions{Prefix: w.prefix + from, Recursive: true}) {
		w.ok(o.Err)
		if strings.HasSuffix(o.Key, "/") || !includes(o.Key) {
			continue
		}
		key := w.prefix + to + strings.TrimPrefix(o.Key, w.prefix+from)
		_, err := w.s3.CopyObject(w.Context(), minio.CopyDestOptions{Bucket: bucket, Object: key},
			minio.CopySrcOptions{Bucket: bucket, Object: o.Key})
		if minio.ToErrorResponse(err).StatusCode != http.StatusNotFound { // a lease has ended
			w.ok(err)
		}
	}
}

// A backup runs during a rename, and again after it.
func testBackupOfRename(w writeTest) {
	const files = 4
	w.ok(os.Mkdir(w.a+"run", 0o777))
	w.saveMany("run/tmp", files)
	reached, release := make(chan struct{}), make(chan struct{})
	signal := sync.OnceFunc(func() { close(reached) })
	w.faultWrites(func(_ int64, key string) *origin.Fault {
		if key != fmt.Sprint("run/final/", files-1) {
			return nil
		}
		signal()
		return &origin.Fault{Hang: release}
	})
	a, b := w.console(w.a), w.console(w.b)
	a.send(`os.rename("run/tmp", "run/final")`)
	<-reached
	all := func(string) bool { return true }
	seal, _ := objstore.ArrivalKeys(w.prefix + "run/final/")
	asVersion08 := func(key string) bool { return !strings.HasPrefix(key, seal+"-") }
	backups := map[string]func(string) bool{"sealed/": all, "unsealed/": asVersion08}
	for name, includes := range backups {
		w.backUp("run/", name, includes)
	}
	close(release)
	if got := a.result(); got != "ok" {
		w.Fatalf("the rename returns %s", got)
	}
	w.sync()
	isWhole := func(dir string) string { return fmt.Sprintf(`assert len(os.listdir(%q)) == %d`, dir, files) }
	for name := range backups {
		w.backUp("run/", name, all)
		w.console(mountOn(w.T, w.c.Nodes[1], bucketURI+w.prefix+name)).do(isWhole("final"))
		b.do(fmt.Sprintf(`os.makedirs("%sfinal", exist_ok=True); %s`, name, isWhole(name+"final")))
	}
	for key := range backups { // its lease would otherwise have to expire
		for _, dir := range []string{"tmp", "final"} {
			lease := objstore.TransientKey(w.prefix+key+dir, objstore.ForRemoval)
			w.ok(w.s3.RemoveObject(w.Context(), bucket, lease, minio.RemoveObjectOptions{}))
		}
	}
	b.do(`os.rename("unsealed/final", "moved"); ` + isWhole("moved"))
	if slices.Contains(w.flags, peerDurability) {
		return
	}

	// The backup replaces the run, so the marker is in its place again. The sources are gone.
	b.do(`import shutil; shutil.rmtree("run"); shutil.rmtree("sealed/tmp")`)
	w.backUp("sealed/", "run/", all)
	b.do(`os.makedirs("run/final", exist_ok=True); import glob`)
	b.do(fmt.Sprintf(`assert len(glob.glob("run/.shardwell-recovered-*/final/*")) == %d`, files))
	b.do(`shutil.rmtree("sealed"); assert "sealed" not in os.listdir()`)
}

// Another node closes a file at each step of a rename. The file moves too, or one of the two calls fails.
func testSaveDuringRename(w writeTest) {
	for i, step := range []struct {
		method, key string
		mustMove    bool
	}{
		{http.MethodPut, "final0/1", true},
		{http.MethodDelete, "tmp1/1", false},
		{http.MethodPut, "tmp2/late", false}, // the whole rename happens during the upload
	} {
		from, to := fmt.Sprint("tmp", i), fmt.Sprint("final", i)
		w.saveMany(from+"/sub", 1)
		w.saveMany(from, 2)
		mover, saver := w.console(w.a), w.console(w.b)
		saver.do(fmt.Sprintf(`f = open("%s/late", "w"); f.write("late"); f.flush()`, from))
		reached, release := make(chan struct{}), make(chan struct{})
		signal := sync.OnceFunc(func() { close(reached) })
		w.c.Origin.SetFault(func(r origin.Request) *origin.Fault {
			if r.Method != step.method || r.Key != w.prefix+step.key {
				return nil
			}
			signal()
			return &origin.Fault{Hang: release}
		})
		first, second := mover, saver
		calls := map[*console]string{mover: fmt.Sprintf(`os.rename(%q, %q)`, from, to), saver: `f.close()`}
		if strings.HasSuffix(step.key, "late") {
			first, second = saver, mover
		}
		first.send(calls[first])
		<-reached
		second.send(calls[second])
		results := second.result()
		if step.mustMove {
			for _, dir := range []string{to, to + "/sub"} {
				if _, err := w.c.Nodes[1].Mount(bucketURI+w.prefix+dir, "--writable"); err == nil {
					w.Errorf("%s was mounted during its rename", dir)
				}
			}
		}
		close(release)
		results += first.result()
		hasMoved := w.stored(to+"/late") == "late"
		if (results == "okok") != hasMoved || (step.mustMove && !hasMoved) {
			w.Errorf("at %v, the calls return %s, and the file has moved: %t", step, results, hasMoved)
		}
	}
	w.syncAfterLosses()
}
