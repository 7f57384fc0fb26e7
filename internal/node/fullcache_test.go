package node

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/warm"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3/s3test"
)

// startFull starts two nodes whose caches of 24 MiB are full of unused data from d/.
func startFull(t *testing.T) (*s3test.Server, []*running) {
	shorttest.Skip(t)
	t.Parallel()
	o := newOrigin(t, shards(140, 512<<10))
	nodes := startCluster(t, o.URL(), 2, func(_ int, cfg *config.Config) {
		cfg.CacheDirs[0].Budget = 24 << 20
		cfg.Memory = 64 << 20
	})
	nodes[0].warmUp(t, &warm.Target{Sources: []string{"s3://data/d/"}, Force: true}, warm.PhasePartial)
	for _, n := range nodes {
		until(t, "the data is unused", func() bool { return n.classOf("d/") == evict.Idle })
	}
	return o, nodes
}

func TestFullCacheStandsInForAStoppedNode(t *testing.T) {
	o, nodes := startFull(t)
	if err := nodes[1].stop(); err != nil {
		t.Fatal(err)
	}
	n := nodes[0]
	until(t, "the ring shows the stop", func() bool { return !dataset.Alive(n.policy.Layout.Table().Member(nodes[1].id)) })
	for key, data := range shards(32, 512<<10) {
		put(t, o, "new/"+key, data)
	}
	n.warmUp(t, pinOf("s3://data/new/"), warm.PhaseCached)
}

// The file exceeds the writer's relay reserve, and the other node owns it under both names.
func TestFullCacheKeepsARenamedSave(t *testing.T) {
	o, nodes := startFull(t)
	writer, owner := nodes[0], nodes[1]
	data := randomBytes(2<<20, 1)
	var names []chunk.Object
	for i := 0; len(names) < 2; i++ {
		obj := chunk.Object{Origin: o.URL(), Bucket: "data", Key: fmt.Sprint("save", i), ETag: "e", Size: int64(len(data))}
		if owner.policy.Owns(obj, obj.ID(), 0) {
			names = append(names, obj)
		}
	}
	awaitOwner := func(obj chunk.Object) {
		until(t, "the owner has "+obj.Key, func() bool {
			missing, _ := owner.store.Missing(obj, []uint32{0, 1})
			return len(missing) == 0
		})
	}
	writer.populator.Populate(t.Context(), names[0], bytes.NewReader(data))
	awaitOwner(names[0])
	until(t, "the writer's copy is gone, as after further saves", func() bool {
		left, _ := writer.store.Evict(names[0])
		return left == 0
	})
	writer.populator.Copy(t.Context(), names[0], names[1])
	awaitOwner(names[1])
}
