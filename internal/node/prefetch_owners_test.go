package node

import (
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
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
