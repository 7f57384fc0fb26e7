package e2e_test

import (
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/cage"
	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// Late and lost packets cause hedges, which must neither change the data nor download it twice.
func TestReadAcrossLossyNetwork(t *testing.T) {
	path := cage.Path{RoundTrip: 40 * time.Millisecond, RateMbit: 200, LossPercent: 0.1}
	c := start(t, cluster.Options{Nodes: 2, Origin: origin.Options{Path: path}})
	objects := put(t, c, "model/", 1, 24<<20)
	dirs := mount(t, c, "s3://"+bucket+"/model")
	c.Origin.Reset()
	must(t, readAll(dirs, "model/", objects))
	wantOriginAtMost(t, c.Origin, sizeOf(objects)*3/2, "after both nodes have read the file")
}
