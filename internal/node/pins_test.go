package node

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/cache/disk"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

func pinOf(source string) *warm.Target {
	return &warm.Target{Sources: []string{source}, PinFor: durationpb.New(time.Hour)}
}

// The listing has two pages, so the metadata cache cannot tell a deleted file from one that has moved to the next.
func TestPinOfChangingPrefix(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	o := newOrigin(t, shards(1001, 10))
	n := startCluster(t, o.URL(), 1, func(_ int, cfg *config.Config) { cfg.CacheDirs[0].Budget = 32 << 20 })[0]
	const dayBytes = 8 << 20
	for day := range 6 {
		key := fmt.Sprint("d/0-day", day)
		put(t, o, key, randomBytes(dayBytes, uint64(day)))
		n.warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
		if day == 0 {
			n.warmUp(t, pinOf("s3://data/"), warm.PhaseCached)
		}
		if err := o.Delete("data", key); err != nil {
			t.Fatal(err)
		}
	}
	n.apply(t, warm.Evict, &warm.Target{Sources: []string{"s3://data/d/"}})
	first := n.bytesOnDisk(t, func(e disk.Entry) bool { return strings.HasSuffix(e.Object.Key, "day0") })
	if all := n.bytesOnDisk(t, anyObject); first != dayBytes || all != first {
		t.Errorf("%d bytes remain, %d of them of the first day; want just that day, which another pin lists", all, first)
	}
}

// SEMANTICS K2: Until its pin expires, a pinned dataset is the last data to be evicted. A new pin that does not fit
// alongside the existing pins is rejected, and the error gives the sizes involved. Pinned data that is evicted, or lost
// with a disk or a node, is reported as missing, and is loaded again when there is room.
func TestLostPinnedDataIsLoadedAgain(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	files := shards(40, 100<<10)
	nodes := startCluster(t, newOrigin(t, files).URL(), 2, func(_ int, cfg *config.Config) {
		cfg.RestartGrace = config.Duration(3 * time.Second)
	})
	nodes[0].warmUp(t, pinOf("s3://data/d/"), warm.PhaseCached)
	share := nodes[1].bytesOnDisk(t, anyObject)
	if err := errors.Join(nodes[1].stop(), os.RemoveAll(filepath.Join(nodes[1].cfg.CacheDirs[0].Path, "objects"))); err != nil {
		t.Fatal(err)
	}
	n := start(t, nodes[1].cfg)
	until(t, "the node has its share again", func() bool { return n.restorer.RestoredBytes.Load() >= share })

	if err := nodes[0].stop(); err != nil {
		t.Fatal(err)
	}
	until(t, "the node has both shares", func() bool { return n.bytesOnDisk(t, anyObject) == sizeOf(files) })
}
