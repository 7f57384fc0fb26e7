package e2e_test

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/e2e/cluster"
	"github.com/shardwell/shardwell/e2e/origin"
)

// A job in two zones reads most shards at their owners, and downloads each once. It then loses all ranks twice, and
// resumes each time with other numbers of ranks and workers.
func TestLoaderReadsLocallyAndResumes(t *testing.T) {
	const samples, shards = 500, 61
	c := start(t, cluster.Options{Nodes: 4, Zones: []string{"a", "a", "b", "b"}})
	_, unique := photographs(t, c, "wds/", samples, shards)
	var dirs []string
	for _, n := range c.Nodes {
		dirs = append(dirs, mountOn(t, n, bucketURI+"wds"))
	}
	c.Origin.Reset()
	c.Origin.SetProfile(origin.Profile{FirstByte: 50 * time.Millisecond})
	job := cluster.Training{
		Python: c.Tools.Python, Framework: "dcp", Mounts: dirs, Saves: t.TempDir(), Samples: samples, Epochs: 1,
	}
	must(t, c.Tools.Train(t.Context(), job))

	// The ranks of a plain loader would get half of their shards from peers.
	var fromPeers int64
	for _, n := range c.Nodes {
		status, err := n.Status()
		must(t, err)
		fromPeers += status.Bytes.FetchedFromPeers
	}
	if fromPeers > unique/4 {
		t.Errorf("%d of %d bytes came from peers", fromPeers, unique)
	}
	wantOriginAtMost(t, c.Origin, unique*11/10, "the first epoch")

	job.Epochs = 2
	for _, restart := range []struct{ ranks, workers, until int }{{3, 2, 7}, {1, 0, 11}, {2, 1, 0}} {
		job.Mounts = dirs[len(dirs)-restart.ranks:]
		job.Workers = restart.workers
		job.Until = restart.until
		must(t, c.Tools.Train(t.Context(), job))
	}
}

// All nodes name the same owner, which is the node that downloads the file. Reading it changes no answer, and a striped
// file has no owner.
func TestOwnerAttributes(t *testing.T) {
	c := start(t, cluster.Options{Nodes: 3, Flags: []string{"--stripe-threshold", "8Mi"}})
	small := put(t, c, "small/", 1, 300<<10)
	striped := put(t, c, "striped/", 1, 9<<20)
	dirs := mount(t, c, bucketURI)
	attribute := func(n *cluster.Node, key, name string) string {
		value := make([]byte, 256)
		size, err := unix.Getxattr(filepath.Join(dirs[n], key), "user.shardwell."+name, value)
		must(t, err)
		return string(value[:size])
	}
	for key := range striped {
		if got := attribute(c.Nodes[0], key, "owners"); got != "" {
			t.Errorf("a striped file has the owners %q", got)
		}
	}
	for key := range small {
		owner := attribute(c.Nodes[0], key, "owners")
		index := slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return attribute(n, key, "node") == owner })
		if index < 0 {
			t.Fatalf("no node is the owner %q", owner)
		}
		must(t, readAll(dirs, "", small))
		for i, n := range c.Nodes {
			status, err := n.Status()
			must(t, err)
			if downloaded := status.Bytes.FetchedFromOrigin > 0; downloaded != (i == index) {
				t.Errorf("node %d downloaded %d bytes, and the owner is node %d", i, status.Bytes.FetchedFromOrigin, index)
			}
			if got := attribute(n, key, "owners"); got != owner {
				t.Errorf("node %d names the owner %q, and earlier it was %q", i, got, owner)
			}
		}
	}
}

// The sampler's plan has most files requested before four workers open them, although the quota is too small for a
// download of the whole folder. Each file is still requested about once.
func TestSamplerOverlapsRequests(t *testing.T) {
	const files, size, latency = 2000, 32 << 10, 30 * time.Millisecond
	c := start(t, cluster.Options{Nodes: 1})
	put(t, c, "folder/class/", files, size)
	t.Setenv("PYTHONPATH", filepath.Join(c.Tools.Root, "deploy", "python"))
	dir := mountOn(t, c.Nodes[0], bucketURI+"folder", "--quota", "32Mi")
	c.Origin.Reset()
	c.Origin.SetProfile(origin.Profile{FirstByte: latency})
	out, err := command(t, pythonWait, c.Tools.Python, filepath.Join(c.Tools.Scripts, "folder.py"), dir, "256", "shardwell")
	must(t, err)
	wantOriginAtMost(t, c.Origin, files*size*11/10, "a planned epoch")
	var result struct {
		Opened  map[string]float64 // by path, in seconds since 1970
		Seconds float64
	}
	must(t, json.Unmarshal([]byte(out[max(0, strings.Index(out, `{"Opened"`)):]), &result))
	early := c.Origin.Requests().Of(origin.OpGet).WithoutHedges().Where(func(r origin.Request) bool {
		opened := result.Opened[filepath.Join(dir, strings.TrimPrefix(r.Key, "folder/"))]
		return float64(r.At.UnixMicro())/1e6 < opened-latency.Seconds()
	})
	t.Logf("%.1f s; %d files were requested in time", result.Seconds, len(early))
	if len(result.Opened) != files || len(early) < files*4/5 {
		t.Errorf("read %d of %d files, of which %d were requested a round trip earlier", len(result.Opened), files, len(early))
	}
}
