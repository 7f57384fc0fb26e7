package simulation

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
)

var (
	restoreNodes  = flag.Int("restore-nodes", 6, "number of nodes in TestRestoreFromObjectStore")
	restoreChunks = flag.Int64("restore-chunks", 128, "object size in chunks")
	restoreGbit   = flag.Float64("restore-gbit", 2, "link rate in Gbit/s")
)

// This test runs the complete read path against an S3-like origin. With larger parameters it
// cross-checks the flow model of BenchmarkScale. All sizes and rates are scaled down alike, so the
// times are those of the default chunk size.
func TestRestoreFromObjectStore(t *testing.T) {
	const scale = 16
	opts := options{
		nodes: *restoreNodes, buffers: 4096, originSlots: 300,
		geometry: chunk.Geometry{ChunkBytes: chunk.DefaultChunkBytes / scale, BlockBytes: chunk.MinBlockBytes},
		linkRate: *restoreGbit * 1e9 / 8 / scale, streamRate: 80e6 / scale, firstByte: 65 * time.Millisecond,
	}
	simulate(t, opts, func(c *cluster) {
		c.origin.setRates(float64(opts.nodes)*opts.linkRate, opts.linkRate)
		c.stripeThreshold = 0
		o := c.put("checkpoint", *restoreChunks)
		seconds := slices.Max(c.readOn(o, c.nodes...)).Seconds()
		efficiency, copies := float64(o.Size)/opts.linkRate/seconds, c.originCopies(o.Size)
		fmt.Printf(`{"measure":"simulated_restore_efficiency","value":%.3f,"nodes":%d,"gb":%.1f,"gbit":%g,"originCopies":%.3f}`+"\n",
			efficiency, opts.nodes, float64(o.Size*scale)/1e9, *restoreGbit, copies)
		if efficiency < 0.7 || copies > 1 {
			c.t.Error("want an efficiency of at least 0.7 and one origin copy")
		}
	})
}

func TestBlocksReportTheirRoute(t *testing.T) {
	opts := options{nodes: 2, geometry: chunk.DefaultGeometry(), linkRate: 1e9, buffers: 64, originSlots: 1}
	simulate(t, opts, func(c *cluster) {
		o := c.put("object", 1)
		req := chunk.Request{Object: o, ID: o.ID(), Span: chunk.Span{Count: 2}, Access: chunk.Access{Identity: chunk.NodeIdentity}}
		reader := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return !n.peers.Owned(req) })]
		req.Level = reader.peers.Level(req)
		for _, want := range []chunk.Route{chunk.RouteOrigin, chunk.RoutePeerCache} {
			c.check(reader.peers.Fetch(c.t.Context(), req, func(b chunk.Block) error {
				if b.Route != want {
					c.t.Errorf("block %d has route %d, want %d", b.Index, b.Route, want)
				}
				return nil
			}))
		}
	})
}
