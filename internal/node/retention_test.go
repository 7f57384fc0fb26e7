package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// shards returns count files of the given size, named d/000, d/001 and so on.
func shards(count, size int) map[string][]byte {
	files := make(map[string][]byte)
	for i := range count {
		files[fmt.Sprintf("d/%03d", i)] = randomBytes(size, uint64(i))
	}
	return files
}

func mustRead(t *testing.T, dir string, files map[string][]byte) {
	t.Helper()
	if err := readAll(dir, files); err != nil {
		t.Fatal(err)
	}
}

func readShard(t *testing.T, dir string, files map[string][]byte, i int) {
	t.Helper()
	key := fmt.Sprintf("d/%03d", i)
	mustRead(t, dir, map[string][]byte{key: files[key]})
}

func (r *running) mountWith(t *testing.T, uri string, options map[string]string) string {
	t.Helper()
	dir := mountpoint(t)
	mustMount(t, r, uri, dir, options)
	return dir
}

func (r *running) classOf(key string) evict.Class {
	obj := chunk.Object{Origin: r.cfg.Endpoint, Bucket: "data", Key: key}
	class, _ := r.policy.Classify(obj, obj.ID())
	return class
}

func anyObject(disk.Entry) bool { return true }

// bytesOnDisk returns the cached bytes of the objects that match.
func (r *running) bytesOnDisk(t *testing.T, match func(disk.Entry) bool) (sum int64) {
	t.Helper()
	for _, d := range r.disks.Dirs() {
		if err := d.Each(t.Context(), func(e disk.Entry) error {
			if match(e) {
				sum += min(e.Object.Size, int64(e.Present)*r.geometry.BlockBytes)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	return sum
}

// SEMANTICS K1: With the default `--cache-policy epoch`, mounted data that was read within `--protect-for` is not
// evicted for data that is downloaded once or twice. After that time, it makes room for new data.
func TestMountPolicyReachesEveryNode(t *testing.T) {
	t.Parallel()
	needMounts(t)
	o := newOrigin(t, map[string][]byte{"epoch/1": {1}, "lru/1": {1}, "none/1": {1}})
	nodes := startCluster(t, o.URL(), 3, nil)
	for policy, want := range map[string]evict.Class{"epoch": evict.Protected, "lru": evict.Recent, "none": evict.NoStore} {
		dir := nodes[0].mountWith(t, "s3://data/"+policy, map[string]string{"cachePolicy": policy})
		for _, n := range nodes {
			until(t, policy+" applies on "+n.name, func() bool { return n.classOf(policy+"/1") == want })
		}
		if err := nodes[0].Umount(t.Context(), dir); err != nil {
			t.Fatal(err)
		}
	}
	until(t, "the dataset is idle", func() bool { return nodes[2].classOf("epoch/1") == evict.Idle })
}

func TestRefusedMountLeavesNoClaim(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, nil).URL()))
	if _, err := n.Mount(t.Context(), mount.Request{URI: "s3://absent/", Dir: t.TempDir()}); err == nil {
		t.Fatal("mounted a bucket that does not exist")
	}
	obj := chunk.Object{Origin: n.cfg.Endpoint, Bucket: "absent", Key: "k"}
	if class, rank := n.policy.Classify(obj, obj.ID()); class != evict.Idle || rank != 0 {
		t.Errorf("class = %v, rank = %d; want no trace of the mount", class, rank)
	}
}

// SEMANTICS K3: A mount with `--quota` caches at most that much of its dataset in each zone. Further reads succeed,
// but their data is not cached. The dataset can take more space if it is pinned, or if another reader has a larger
// quota or none.
func TestQuota(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := shards(24, 512<<10)
	nodes := startCluster(t, newOrigin(t, files).URL(), 2, func(i int, cfg *config.Config) { cfg.NoOwner = i == 1 })
	owner, dir := nodes[0], nodes[1].mountWith(t, "s3://data/", map[string]string{"quota": "4Mi"})
	until(t, "the owner has the claim", func() bool { return owner.classOf("d/") == evict.Protected })
	mustRead(t, dir, files)
	until(t, "the quota is used", func() bool { return owner.bytesOnDisk(t, anyObject) >= 3<<20 })
	if got := owner.bytesOnDisk(t, anyObject); got > 4<<20 {
		t.Errorf("the owner stores %d bytes, want at most 4 MiB", got)
	}
}

func TestQuotaWithLRUKeepsRecentFiles(t *testing.T) {
	t.Parallel()
	needMounts(t)
	files := shards(24, 512<<10)
	nodes := startCluster(t, newOrigin(t, files).URL(), 2, func(i int, cfg *config.Config) { cfg.NoOwner = i == 1 })
	owner, dir := nodes[0], nodes[1].mountWith(t, "s3://data/", map[string]string{"quota": "4Mi", "cachePolicy": "lru", "prefetchShards": "0"})
	until(t, "the owner has the claim", func() bool { return owner.classOf("d/") == evict.Recent })
	for i := range 9 { // one more than fits
		readShard(t, dir, files, i)
	}
	until(t, "the owner evicts", func() bool { return owner.disks.Dirs()[0].Stats().EvictedObjects.Load() > 0 })
	readShard(t, dir, files, 9)
	readShard(t, dir, files, 10)
	until(t, "recent files are stored", func() bool {
		return owner.bytesOnDisk(t, func(e disk.Entry) bool { return e.Object.Key >= "d/008" }) > 0
	})
	if got := owner.bytesOnDisk(t, anyObject); got > 4<<20 {
		t.Errorf("the owner stores %d bytes, want at most 4 MiB", got)
	}
}

// SEMANTICS K5: When the cluster notices an overwrite, each node removes the old version from its cache once its
// mounts' metadata has expired: after 60 s by default, and after ten minutes at most. The old version is kept longer
// while a reader has it open, or while a mounted or pinned snapshot may need it.
func TestOverwrittenVersionIsFreed(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	for _, refresh := range []bool{false, true} {
		old, current := randomBytes(1200<<10, 1), randomBytes(1100<<10, 2)
		isOld := func(e disk.Entry) bool { return e.Object.Size == int64(len(old)) }
		o := newOrigin(t, map[string][]byte{"k": old})
		nodes := startCluster(t, o.URL(), 2, nil)
		var dirs []string
		for i, n := range nodes {
			dirs = append(dirs, n.mountWith(t, "s3://data/", map[string]string{"consistency": "open"}))
			mustRead(t, dirs[i], map[string][]byte{"k": old})
			until(t, "the old version is stored", func() bool { return n.bytesOnDisk(t, isOld) == int64(len(old)) })
		}
		reader, err := openFile(dirs[1] + "/k")
		if err != nil {
			t.Fatal(err)
		}
		if refresh {
			if _, err := nodes[0].Refresh(t.Context(), "s3://data/", ""); err != nil {
				t.Error(err)
			}
		}
		put(t, o, "k", current)
		mustRead(t, dirs[0], map[string][]byte{"k": current})
		until(t, "the node without a reader frees it", func() bool { return nodes[0].bytesOnDisk(t, isOld) == 0 })
		if got := nodes[1].bytesOnDisk(t, isOld); got != int64(len(old)) {
			t.Errorf("the node with a reader has %d bytes of the old version", got)
		}
		reader.close()
		until(t, "the other node frees it", func() bool { return nodes[1].bytesOnDisk(t, isOld) == 0 })
	}
}

// The dataset is twice as large as the three disks together.
func TestUnequalDisksFormOneCache(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	const count, total = 224, 56 << 20
	files := shards(count, total/count)
	o := newOrigin(t, files)
	nodes := startCluster(t, o.URL(), 3, func(i int, cfg *config.Config) {
		cfg.CacheDirs[0].Budget, cfg.Memory, cfg.VerifyReads = 4<<20<<i, 64<<20, "always"
		cfg.Weight = 1 << i
	})
	var dirs []string
	var onDisk, inMemory float64 // fractions of the dataset
	for i, n := range nodes {
		if got, want := n.cluster.Ring.History().Current().OwnedShare(n.id), float64(int(1)<<i)/7; got > 1.06*want {
			t.Errorf("%s owns %.3f of the ring, want at most %.3f", n.name, got, 1.06*want)
		}
		onDisk += float64(n.store.Capacity()) / total
		dirs = append(dirs, n.mountOn(t, "s3://data/"))
	}
	epoch := func(shift int) { // another mount reads each file, which bypasses the page cache
		for i := range count {
			readShard(t, dirs[(i+shift)%len(dirs)], files, i*97%count)
		}
	}
	epoch(0)
	for _, n := range nodes {
		inMemory += float64(n.cache.Stats().MemoryBlocks.Load()*n.geometry.BlockBytes) / total
	}
	before := o.Counter.Bytes.Load()
	epoch(1)
	if hits := 1 - float64(o.Counter.Bytes.Load()-before)/total; hits < onDisk-0.06 || hits > onDisk+inMemory+0.02 {
		t.Errorf("hit ratio = %.3f with %.3f of the dataset on disk and %.3f in memory", hits, onDisk, inMemory)
	}
}

// SEMANTICS K5: When the cluster notices an overwrite, each node removes the old version from its cache once its
// mounts' metadata has expired: after 60 s by default, and after ten minutes at most. The old version is kept longer
// while a reader has it open, or while a mounted or pinned snapshot may need it.
func TestSnapshotRetainsOverwrittenVersions(t *testing.T) {
	t.Parallel()
	n := start(t, testConfig(t, newOrigin(t, map[string][]byte{"live": {1}, "mounted": {2}, "pinned": {3}}).URL()))
	n.warmUp(t, &warm.Target{Sources: wholeBucket}, warm.PhaseCached)
	prefix := func(p string) evict.Dataset { return evict.Dataset{Origin: n.cfg.Endpoint, Bucket: "data", Prefix: p} }
	defer n.policy.Registry.Claim(t.Context(), dataset.Rule{Dataset: prefix("mounted"), Snapshot: "v1"})()
	if err := n.policy.Registry.Pin(t.Context(), []dataset.Rule{{Dataset: prefix("pinned"), Snapshot: "v1"}}, time.Hour, map[dataset.Zones]int64{dataset.AllZones: 1}); err != nil {
		t.Fatal(err)
	}
	var cached []chunk.Object
	n.bytesOnDisk(t, func(e disk.Entry) bool { cached = append(cached, e.Object); return true })
	n.policy.Stale.Add(cached)
	until(t, "the version without a snapshot is freed", func() bool {
		return n.bytesOnDisk(t, func(e disk.Entry) bool { return e.Object.Key == "live" }) == 0
	})
	for _, obj := range cached {
		class, _ := n.policy.Classify(obj, obj.ID())
		if missing, _ := n.store.Missing(obj, []uint32{0}); obj.Key != "live" && (class < evict.Protected || len(missing) > 0) {
			t.Errorf("%s is %v and lacks chunks %v", obj.Key, class, missing)
		}
	}
}
