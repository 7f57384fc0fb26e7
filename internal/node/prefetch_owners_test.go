package node

import (
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A cache that has been in use for some time is full. Owners must still fetch ahead, at the expense of
// idle datasets but not of mounted ones.
func TestOwnersFetchAheadIntoAFullCache(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	const wantedBytes = 6 << 20
	old := shards(20, 1<<20)
	o := newOrigin(t, old)
	put(t, o, "new/k", randomBytes(wantedBytes, 99))
	cfg := testConfig(t, o.URL())
	cfg.CacheDirs[0].Budget = 16 << 20
	n := start(t, cfg)
	oldDir := n.mountWith(t, "s3://data/d", nil)
	for key, data := range old {
		mustRead(t, oldDir, map[string][]byte{key[len("d/"):]: data})
	}
	n.mountWith(t, "s3://data/new", nil)

	var origin string
	n.bytesOnDisk(t, func(e disk.Entry) bool {
		origin = e.Object.Origin
		return false
	})
	b := objstore.Bucket{Origin: origin, Name: "data"}
	identity := func() chunk.Identity { return chunk.NodeIdentity }
	info, _, err := objstore.MetadataAs(n.metadata, identity).Head(t.Context(), objstore.Query{Bucket: b}, "new/k")
	if err != nil {
		t.Fatal(err)
	}
	f, err := n.cache.OpenAs(b.Object(info), identity)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	fetchAhead := func() int64 {
		if err := f.FetchAhead(t.Context(), 0, wantedBytes, chunk.Readahead); err != nil {
			t.Fatal(err)
		}
		return f.CachedBytes()
	}
	isOld := func(e disk.Entry) bool { return e.Object.Key != "new/k" }
	if fetchAhead() > 0 || n.bytesOnDisk(t, isOld) < 12<<20 {
		t.Error("fetching ahead displaced a mounted dataset")
	}
	if err := n.Umount(t.Context(), oldDir); err != nil {
		t.Fatal(err)
	}
	until(t, "the old dataset is idle", func() bool { return n.classOf("d/000") == evict.Idle })
	until(t, "the object is fetched ahead", func() bool { return fetchAhead() == wantedBytes })
}

func TestOwnersFetchAheadIntoTheReserve(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	const mib = 1 << 20
	o := newOrigin(t, nil)
	n := startCluster(t, o.URL(), 1, func(i int, cfg *config.Config) {
		withSmallCache(i, cfg)
		cfg.RelayReserve = 9 * mib
	})[0]
	n.readMounted(t, o, 50) // this also fills the reserve
	owned, _ := n.disks.Dirs()[0].Capacity()
	for _, tt := range []struct {
		key      string
		rule     dataset.Rule
		priority chunk.Priority
		want     int64
		read     bool
	}{
		{key: "bulk", priority: chunk.Bulk},
		{key: "none", rule: dataset.Rule{Policy: evict.None}, priority: chunk.Prefetch},
		{key: "quota", rule: dataset.Rule{QuotaBytes: mib / 2}, priority: chunk.Prefetch},
		{key: "read", priority: chunk.Readahead, want: 3 * mib, read: true},
		{key: "unread", priority: chunk.Prefetch, want: 3 * mib},
		{key: "beyond", priority: chunk.Prefetch, want: mib},
	} {
		data := randomBytes(3*mib, 1)
		etag, err := o.PutBytes("data", tt.key, data)
		if err != nil {
			t.Fatal(err)
		}
		n.claim(t, tt.rule, tt.key)
		obj := chunk.Object{Origin: o.URL(), Bucket: "data", Key: tt.key, ETag: etag, Size: 3 * mib}
		f, err := n.cache.OpenAs(obj, func() chunk.Identity { return chunk.NodeIdentity })
		if err != nil {
			t.Fatal(err)
		}
		before := o.Counter.Bytes.Load()
		if err := f.FetchAhead(t.Context(), 0, obj.Size, tt.priority); err != nil {
			t.Fatal(err)
		}
		until(t, tt.key+" has arrived", func() bool { return f.CachedBytes() >= tt.want })
		if tt.read {
			if _, err := f.ReadAt(t.Context(), data, 0); err != nil {
				t.Error(err)
			}
		}
		f.Close()
		until(t, "the downloads have ended", func() bool { return n.cache.Stats().OpenObjects.Load() == 0 })
		if got := o.Counter.Bytes.Load() - before; got != tt.want {
			t.Errorf("%s: downloaded %d bytes, want %d", tt.key, got, tt.want)
		}
	}
	if now, _ := n.disks.Dirs()[0].Capacity(); now < owned {
		t.Errorf("%d of %d mounted bytes remain", now, owned)
	}
}
