//go:build simulation

package simulation

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer"
	"github.com/shardwell/shardwell/peer/member"
)

var (
	scaleNodes  = flag.Int("nodes", 0, "nodes in the measures of TestScale; 0 for the default of each")
	scaleShards = flag.Int("shards", 28, "number of 5 GB shards in a series")
)

const shardBytes = 5e9

type evidence map[string]any

// TestScale prints the measures of make bench-scale, one JSON line each. It asserts no targets.
func TestScale(t *testing.T) {
	measure := func(name string, nodes int, run func(*testing.T, int, evidence) float64) {
		t.Run(name, func(t *testing.T) {
			nodes = cmp.Or(*scaleNodes, nodes)
			e := evidence{"nodes": nodes}
			line := map[string]any{"measure": name, "value": run(t, nodes, e), "evidence": e, "detail": "simulated"}
			if err := json.NewEncoder(os.Stdout).Encode(line); err != nil {
				t.Error(err)
			}
		})
	}
	measure("overload_read_errors", 128, func(t *testing.T, nodes int, e evidence) float64 {
		r := overloadScenario(t, nodes, 2, 1)
		e["originCopies"] = r.originCopies
		e["connections"] = r.connections
		e["seconds"] = r.seconds
		return float64(r.failedReads)
	})
	measure("shrink_origin_copies", 48, func(t *testing.T, nodes int, _ evidence) float64 {
		return shrinkScenario(t, nodes, 60)
	})
	measure("grow_refetched_share", 32, func(t *testing.T, nodes int, _ evidence) float64 {
		return growScenario(t, nodes, 100)
	})
	measure("cold_start_origin_copies", 64, func(t *testing.T, nodes int, _ evidence) float64 {
		return coldStartScenario(t, nodes, 20)
	})
	for name, r := range map[string]groupRestore{
		"restore_long_efficiency":   {mbit: 50, shards: 1, shardMiB: 4096, striped: true},
		"restore_shards_efficiency": {mbit: 150, shards: 4, shardMiB: 1152, striped: true},
	} {
		measure(name, groupNodes, func(t *testing.T, _ int, e evidence) (efficiency float64) {
			e["nodes"] = groupNodes
			efficiency, e["originCopies"] = r.run(t)
			return efficiency
		})
	}
	for _, nodes := range []int{4, 8, 16, 32} {
		measure(fmt.Sprintf("restore_group_%d_efficiency", nodes), nodes, slowedBroadcastScenario)
	}
	measure("restore_slow_disk_efficiency", 8, func(t *testing.T, nodes int, e evidence) float64 {
		opts := gpuCluster(nodes)
		opts.diskRate = 3e9
		return seriesScenario(t, opts, e)
	})
	measure("restore_flow_model_efficiency", 1250, func(t *testing.T, nodes int, e evidence) float64 {
		e["shards"] = *scaleShards
		e["withEightNodes"] = modelEfficiency(t, 8, int64(*scaleShards)*shardBytes)
		return modelEfficiency(t, nodes, int64(*scaleShards)*shardBytes)
	})
	measure("restore_by_rank_seconds", 100, byRankScenario)
	measure("max_connections_10000", 10000, func(t *testing.T, nodes int, e evidence) float64 {
		return float64(fanInScenario(t, nodes, e))
	})
	measure("non_reader_share", 40, func(t *testing.T, nodes int, e evidence) float64 {
		share, copies := nonReaderScenario(t, nodes)
		e["copiesSentByNonReaders"] = copies
		return share
	})
}

// seriesScenario has all nodes read a series of shards, and returns the efficiency.
func seriesScenario(t *testing.T, opts options, e evidence) (efficiency float64) {
	simulate(t, opts, func(c *cluster) {
		series := c.put("model", *scaleShards, shardBytes)
		efficiency = c.efficiency(c.read(c.nodes, series...), series...)
		e["shards"] = *scaleShards
		e["originCopies"] = c.originCopies(series...)
	})
	return efficiency
}

// slowedBroadcastScenario is the benchmark slowedBroadcast in e2e/bench. It returns the efficiency.
func slowedBroadcastScenario(t *testing.T, nodes int, e evidence) (efficiency float64) {
	opts := gpuCluster(nodes)
	opts.chunkBlocks = chunkBlocks
	opts.linkRate = 1e9 / 8
	opts.memory = 512 * mib
	opts.originLatency = 50 * time.Millisecond
	opts.steadyOrigin = true
	simulate(t, opts, func(c *cluster) {
		file := c.put("model", 1, 2*gib)
		efficiency = c.efficiency(c.read(c.nodes, file...), file...)
		e["originCopies"] = c.originCopies(file...)
	})
	return efficiency
}

// byRankScenario has each node read a file of its own, which is its share of 1 TB among 1,250 nodes. It returns
// the seconds until the last has finished.
func byRankScenario(t *testing.T, nodes int, e evidence) (seconds float64) {
	simulate(t, gpuCluster(nodes), func(c *cluster) {
		var files []chunk.Object
		for _, n := range c.nodes {
			files = append(files, c.put("checkpoint/"+n.id, 1, 1e12/1250)...)
		}
		times := c.run(c.nodes, func(n *node) error {
			i := slices.Index(c.nodes, n)
			return n.readFiles(files[i : i+1])
		})
		seconds = slices.Max(times).Seconds()
		e["originCopies"] = c.originCopies(files...)
	})
	return seconds
}

// fanInScenario has all nodes open and read one small file. It returns the most connections that one
// node accepted. The file has one owner however large the ring is, so a small one saves its start-up.
func fanInScenario(t *testing.T, nodes int, e evidence) (most int64) {
	opts := gpuCluster(nodes)
	opts.memory = 160 * mib
	opts.owners = 1000
	simulate(t, opts, func(c *cluster) {
		file := c.put("model", 1, 2*mib)
		e["seconds"] = slices.Max(c.read(c.nodes, file...)).Seconds()
		e["originCopies"] = c.originCopies(file...)
		e["connections"], most = c.connections()
	})
	return most
}

// nonReaderScenario has every tenth node read a striped file. It returns the share of the traffic
// between nodes that the others send, and what they send as a multiple of the file.
func nonReaderScenario(t *testing.T, nodes int) (share, copies float64) {
	opts := gpuCluster(nodes)
	opts.gossip = true
	opts.stripeThreshold = 0
	simulate(t, opts, func(c *cluster) {
		file := c.put("model", 1, gib)
		readers := c.nodes[:nodes/10]
		for i, n := range c.nodes {
			var mounted []uint32
			if i < len(readers) {
				mounted = []uint32{peer.DatasetHash(bucket, "model/")}
			}
			c.check(n.membership.Group.SetDatasets(n.ctx, member.NewDatasets(mounted)))
		}
		time.Sleep(10 * time.Second)
		c.read(readers, file...)
		var all, others float64
		for i, n := range c.nodes {
			sent := float64(n.transfer.SentBytes.Load())
			all += sent
			if i >= len(readers) {
				others += sent
			}
		}
		share = others / all
		copies = others / float64(file[0].Size)
	})
	return share, copies
}
