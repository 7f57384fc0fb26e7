package node

import (
	"fmt"
	"path"
	"testing"

	"github.com/shardwell/shardwell/base/shorttest"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
	"github.com/shardwell/shardwell/internal/dataset/warm"
)

func TestDatasetWithinItsLimitEvictsMountedData(t *testing.T) {
	shorttest.Skip(t)
	t.Parallel()
	needMounts(t)
	files := shards(30, 1<<20)
	mounted := make(map[string][]byte)
	for key, content := range files {
		mounted[path.Base(key)] = content
	}
	for i := range 8 {
		files[fmt.Sprint("team/", i)] = randomBytes(1<<20, uint64(100+i))
	}
	n := startCluster(t, newOrigin(t, files).URL(), 1, withSmallCache)[0]
	mustRead(t, n.mountWith(t, "s3://data/d/", nil), mounted)
	n.warmUp(t, &warm.Target{Sources: []string{"s3://data/team/"}}, warm.PhaseNoSpace)
	n.syncTarget(t, "team", kubernetes.Access{URI: "s3://data/team/"}, warm.PhaseCached)
}
