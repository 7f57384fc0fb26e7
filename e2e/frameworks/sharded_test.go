//go:build frameworks

package frameworks

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/shardwell/shardwell/e2e/origin"
)

func runRanks(t *testing.T, action, threads string, dirs []string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), env("bin/python"), append([]string{"sharded.py", action, threads}, dirs...)...)
	cmd.Env = append(os.Environ(), "GLOO_SOCKET_IFNAME=lo", "OMP_NUM_THREADS=1")
	out, err := cmd.CombinedOutput()
	t.Logf("%s: %s", action, out)
	must(t, err)
}

// With the pattern from the checkpoint guide, each node downloads the files of its own rank.
func TestShardedCheckpoint(t *testing.T) {
	const ranks = 3
	for _, threads := range []string{"1", "2"} {
		local := t.TempDir()
		runRanks(t, "save", threads, slices.Repeat([]string{local}, ranks))
		for _, patterns := range []string{"none", "*.distcp"} {
			t.Run(threads+"/"+patterns, func(t *testing.T) {
				r := startNodes(t, local, ranks)
				r.Origin.DelayHedges(time.Second)
				var dirs []string
				for _, n := range r.Nodes {
					dir, err := n.Mount("s3://data", "--unshared", patterns)
					must(t, err)
					dirs = append(dirs, dir)
				}
				runRanks(t, "load", threads, dirs)
				gets := r.Origin.Requests().Of(origin.OpGet).WithoutHedges()
				size := float64(gets.Bytes() - gets.Again())
				var own int64
				for rank, n := range r.Nodes {
					own += gets.Where(func(q origin.Request) bool {
						return q.Client == n.Host.IP && strings.HasPrefix(q.Key, fmt.Sprintf("__%d_", rank))
					}).Bytes()
				}
				copies := float64(gets.Bytes()) / size
				ownShare := float64(own) / size
				t.Logf("%.3f copies in %d requests, %.3f by the file's own node", copies, len(gets), ownShare)
				if copies > 1.03 || (patterns != "none" && ownShare < 0.97) {
					t.Error("want at most 1.03 copies, and with the option 0.97 by the file's own node")
				}
			})
		}
	}
}
