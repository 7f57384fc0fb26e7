//go:build frameworks

package frameworks

import (
	"os/exec"
	"testing"
)

// The limits are the figures of "Inspect checkpoints" in docs/guides/loading-data.md.
func TestInspectionIsCheap(t *testing.T) {
	inspect := func(t *testing.T, action, dir string) {
		out, err := exec.CommandContext(t.Context(), env("bin/python"), "inspection.py", action, dir).CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", action, err, out)
		}
	}
	local := t.TempDir()
	inspect(t, "make", local)
	for _, mode := range []string{"auto", "random"} {
		t.Run(mode, func(t *testing.T) {
			r := start(t, local)
			dir, err := r.Nodes[0].Mount("s3://data", "--prefetch", mode)
			must(t, err)
			for _, c := range []struct {
				action string
				maxMiB float64
			}{{"names", 0.3}, {"step", 1.3}} {
				r.Origin.Reset()
				inspect(t, c.action, dir)
				mib := float64(r.Origin.Requests().WithoutHedges().Bytes()) / (1 << 20)
				t.Logf("%s: %.2f MiB", c.action, mib)
				if mode == "random" && mib > c.maxMiB {
					t.Errorf("%s: want at most %v MiB", c.action, c.maxMiB)
				}
			}
		})
	}
}
