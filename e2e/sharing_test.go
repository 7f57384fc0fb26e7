package e2e_test

import (
	"errors"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// wantNoHiddenObjects waits until the bucket has no lease and no other object for coordination.
func (w writeTest) wantNoHiddenObjects() {
	w.Helper()
	w.sync()
	eventually(w.T, 30*time.Second, "the hidden objects are gone", func() (bool, string) {
		for o := range w.s3.ListObjects(w.Context(), bucket, minio.ListObjectsOptions{Prefix: w.prefix, Recursive: true}) {
			if isCoordination(o.Key) {
				return false, o.Key
			}
		}
		return true, ""
	})
}

func TestSharedWrites(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 2, Keeper: true})
	for name, test := range map[string]func(writeTest){
		"locks": testSharedLocks, "open-claim": testOpenClaim, "appends": testSharedAppends, "open-files": testOpenFilesSurvive,
		"arrival": testRenamedDirectoryAppearsWhole, "times": testTimesAcrossNodes, "sqlite": testSharedDatabase,
		"backups": testBackupsStayInTheirDirectory, "abandoned": testAbandonedArrivalInRenamedDirectory,
		"moved-lock": testLockInRenamedDirectory, "backup-of-rename": testBackupOfRename,
		"locked-place": testLockedFileKeepsItsPlace, "set-times": testSetTimesAcrossNodes,
		"recall": testReaderRecallsAppends, "child": testChildsCloseStores,
	} {
		t.Run(name, func(t *testing.T) { test(newWriteTest(t, c)) })
		t.Run(name+"-peer", func(t *testing.T) { test(newWriteTest(t, c, peerDurability)) })
	}
	t.Run("renamed-open", func(t *testing.T) { testOpenFileIsSentOnce(newWriteTest(t, c)) })
	t.Run("killed-reader", func(t *testing.T) { testKilledReaderLosesItsLock(newWriteTest(t, c)) })
	t.Run("debugger", func(t *testing.T) { testDebuggerStopsLockWait(newWriteTest(t, c)) })
	t.Run("complete", func(t *testing.T) { testKilledWriterHadFinished(newWriteTest(t, c)) })
	t.Run("follower", func(t *testing.T) { testFollowerLearnsOfGrowth(newWriteTest(t, c)) })
	t.Run("local-follower", func(t *testing.T) { testFollowerOfCachedFile(newWriteTest(t, c)) })
	t.Run("save-in-rename", func(t *testing.T) { testSaveDuringRename(newWriteTest(t, c)) })
	t.Run("rate-limit", func(t *testing.T) { testRateLimitedSaves(newWriteTest(t, c)) })
	t.Run("exit", func(t *testing.T) { testExitWaitsForStore(newWriteTest(t, c)) })
	t.Run("restart", func(t *testing.T) { testLocksSurviveRestart(newWriteTest(t, c)) })
	t.Run("interrupted-lock", func(t *testing.T) { testInterruptedLockShowsCurrentContent(newWriteTest(t, c)) })
}

// SEMANTICS D48: If several mounts write to one file with `O_APPEND`, it gets each write exactly once.
func testSharedAppends(w writeTest) {
	a, b := w.console(w.a), w.console(w.b)
	for _, c := range []*console{a, b} {
		c.do(`log = open("log", "ab", 0); log.write(b"same\n")`)
	}
	for _, c := range []*console{a, b} {
		c.do(`os.fsync(log.fileno()); log.write(b"same\n")`)
	}
	var once sync.Once
	w.faultWrites(func(int64, string) (fault *origin.Fault) {
		once.Do(func() { fault = &origin.Fault{LoseReply: true} })
		return fault
	})
	b.do(`log.close()`)
	a.do(`log.close()`)
	w.want("log", strings.Repeat("same\n", 4))

	// A rotation keeps the lines of both mounts, and its writer goes on under the new name.
	a.do(`log = open("log", "ab", 0); log.write(b"a\n")`)
	b.do(`with open("log", "a") as log: log.write("b\n")`)
	a.do(`os.rename("log", "log.1"); log.write(b"later\n"); log.close()`)
	w.want("log.1", strings.Repeat("same\n", 4)+"b\na\nlater\n")
	w.want("log", absent)

	// The version that a writer has opened is gone before its first write.
	w.put("late", "first\n")
	a.do(`log = open("late", "ab", 0)`)
	w.put("late", "first\nsecond\n")
	a.do(`log.write(b"third\n"); log.close()`)
	w.want("late", "first\nsecond\nthird\n")
}

// put stores an object without a mount, so that no node caches it.
func (w writeTest) put(name, content string) {
	w.Helper()
	_, err := w.s3.PutObject(w.Context(), bucket, w.prefix+name, strings.NewReader(content), int64(len(content)),
		minio.PutObjectOptions{})
	w.ok(err)
}

// SEMANTICS D49: A file that is open on a writable mount stays readable when that mount deletes it, renames another file
// over it, or removes its directory. If the mount cannot keep the content, that call fails.
func testOpenFilesSurvive(w writeTest) {
	contents := map[string]string{
		"deleted": randomText(3 << 20), "replaced": randomText(3<<20 + 1), "d/e/large": randomText(65 << 20),
	}
	files := make(map[string]*os.File)
	for name, content := range contents {
		w.put(name, content)
		f, err := os.Open(w.a + name)
		w.ok(err)
		defer f.Close()
		files[name] = f
	}
	w.save(w.a+"new", "new")
	w.ok(errors.Join(os.Remove(w.a+"deleted"), os.Rename(w.a+"new", w.a+"replaced"), os.RemoveAll(w.a+"d")))
	w.want("replaced", "new")
	w.ok(w.shell(`[ "$(ls -A ` + w.b + `)" = replaced ]`))
	for o := range w.s3.ListObjects(w.Context(), bucket, minio.ListObjectsOptions{Prefix: w.prefix, Recursive: true}) {
		if o.Size > 1<<20 && !strings.HasPrefix(o.Key, w.prefix+"d/") {
			w.Errorf("%s has data outside its directory", o.Key)
		}
	}
	for name, f := range files {
		if data, err := io.ReadAll(f); string(data) != contents[name] {
			w.Errorf("%s has %d bytes after its removal: %v", name, len(data), err)
		}
		w.ok(f.Close())
	}
	w.wantNoHiddenObjects()
}

func TestPendingSaveIsReadWhileItsHoldersRestart(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Keeper: true})
	w := newWriteTest(t, c, peerDurability)
	w.holdUploads()
	content := randomText(multipartBytes)
	w.ok(c.Nodes[2].Stop()) // so that it holds no copy
	w.save(w.a+"model", content)
	w.ok(c.Nodes[2].Start())
	f, err := os.Open(w.b + "model")
	w.ok(err)
	defer f.Close()
	w.ok(errors.Join(c.Nodes[0].Crash(), c.Nodes[1].Crash()))
	restarted := make(chan error, 1)
	time.AfterFunc(3*time.Second, func() { restarted <- errors.Join(c.Nodes[0].Start(), c.Nodes[1].Start()) })
	got := make([]byte, len(content))
	_, err = f.ReadAt(got, 0)
	w.ok(errors.Join(err, <-restarted))
	if string(got) != content {
		t.Error("the content differs")
	}
}
