package node

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

// recordBytes is half a block of testConfig, and a whole page on every kernel.
const recordBytes = 64 << 10

// smallQuota makes the file of recordFiles many times as large as the cache.
func smallQuota(_ int, cfg *config.Config) { cfg.Quota = 1 << 20 }

func recordFiles() map[string][]byte { return map[string][]byte{"a.rec": randomBytes(16<<20, 1)} }

// A recordReader reads records from the body of a file, each from a different block.
type recordReader struct {
	mounted
	node   *running
	data   []byte
	unread []int
}

// openRecords opens the file of recordFiles, and reads until the mount knows the size of the dataset.
func openRecords(t *testing.T, n *running, dir string) *recordReader {
	t.Helper()
	f, err := openFile(filepath.Join(dir, "a.rec"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.close)
	r := &recordReader{f, n, recordFiles()["a.rec"], rand.New(rand.NewPCG(1, 1)).Perm(24)}
	r.exactReads(t, 2)
	return r
}

func (r *recordReader) read() error {
	off := 3<<20 + r.unread[0]*8*recordBytes
	r.unread = r.unread[1:]
	got := make([]byte, recordBytes)
	_, err := unix.Pread(r.fd, got, int64(off))
	if err == nil && !bytes.Equal(got, r.data[off:][:recordBytes]) {
		return errors.New("wrong bytes")
	}
	return err
}

// exactReads reads some records, and returns for how many the node fetched only the record from the origin.
func (r *recordReader) exactReads(t *testing.T, records int) (exact int) {
	t.Helper()
	fetched := &r.node.origins.Stats().Bytes
	for range records {
		before := fetched.Load()
		if err := r.read(); err != nil {
			t.Fatal(err)
		}
		if fetched.Load()-before == recordBytes {
			exact++
		}
	}
	return exact
}

// The nodes have no permissions, so an exact read can succeed only with the tenant's credentials.
func TestExactReadsKeepIdentityAndVersion(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	for want, change := range map[error]func(*tenants){
		unix.EACCES: func(w *tenants) { w.user("alice", onlyList) },
		unix.ESTALE: func(w *tenants) { put(t, w.origin, "a.rec", randomBytes(16<<20, 2)) },
	} {
		w := newTenants(t, recordFiles(), 2, smallQuota)
		w.user("alice", mayRead(""))
		r := openRecords(t, w.nodes[1], w.mount(t, 1, "alice", "s3://data/"))
		if r.exactReads(t, 8) == 0 {
			t.Error("no read was exact")
		}
		change(w)
		if err := r.read(); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestRecordsOfTheHubAreNotReadExactly(t *testing.T) {
	hub, nodes := startWithHub(t, hftest.Config{Repo: "datasets/org/data"}, 1, smallQuota)
	hub.Commit(recordFiles())
	r := openRecords(t, nodes[0], nodes[0].mountOn(t, "hf://datasets/org/data"))
	if got := r.exactReads(t, 8); got > 0 {
		t.Errorf("%d exact reads", got)
	}
}

// One node loses its connection to the origin, or another node loads the dataset, while records are being read.
func TestExactReadsReturnToTheCluster(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	for name, target := range map[string]*warm.Target{
		"cut off": nil,
		"warmed":  {Sources: wholeBucket},
		"pinned":  {Sources: wholeBucket, PinFor: durationpb.New(time.Hour)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			proxies, useProxy := withProxies(t, 2)
			nodes := startCluster(t, newOrigin(t, recordFiles()).URL(), 2, useProxy)
			r := openRecords(t, nodes[1], nodes[1].mountWith(t, "s3://data/", map[string]string{"cachePolicy": "none"}))
			if r.exactReads(t, 8) == 0 {
				t.Error("no read was exact")
			}
			if target == nil {
				proxies[1].down.Store(true)
			} else {
				nodes[0].warmUp(t, target, warm.PhaseCached)
			}
			if target.GetPinFor() != nil {
				obj := chunk.Object{Origin: nodes[1].cfg.Endpoint, Bucket: "data", Key: "a.rec"}
				until(t, "lost blocks would be cached again", func() bool { return !nodes[1].mayBypassCache(obj, obj.ID()) })
			}
			if got := r.exactReads(t, 12); got > 0 {
				t.Errorf("%d exact reads", got)
			}
		})
	}
}
