package main

import (
	"fmt"
	"os/exec"
	"strings"

	"github.com/shardwell/shardwell/e2e/cluster"
)

// controlRPCs measures how the control-plane cost of a mount grows with the cluster. The simulation
// needs virtual time, so it runs as a test of internal/dataset/warm.
func (b *bench) controlRPCs() error {
	tools, err := cluster.Prepare()
	if err != nil {
		return err
	}
	cmd := exec.Command("go", "test", "-count=1", "-v", "-run", "^TestMountStormCostPerNode$", "./internal/dataset/warm",
		"-small-cluster=50", "-large-cluster=1250")
	cmd.Dir = tools.Root
	out, err := cmd.CombinedOutput()
	results := strings.Split(string(out), "RPCs per node: ")[1:]
	if err != nil || len(results) == 0 {
		return fmt.Errorf("mount simulation failed: %v\n%s", err, out)
	}
	var worst float64
	var evidence []any
	for _, result := range results {
		var datasets int
		var mean, most [2]float64
		if _, err := fmt.Sscanf(result, "datasets=%d mean=%f,%f max=%f,%f", &datasets, &mean[0], &mean[1], &most[0], &most[1]); err != nil {
			return fmt.Errorf("parse %q: %w", result, err)
		}
		worst = max(worst, mean[1]/mean[0], most[1]/most[0])
		evidence = append(evidence, map[string]any{"datasets": datasets, "meanRPCs": mean, "maxRPCs": most})
	}
	b.emit("control_rpcs_per_node_growth", []float64{worst}, evidence,
		"claim and fill RPCs per node when all nodes mount at once, 1,250 nodes / 50 nodes, in-memory gRPC; worst of mean and maximum; target at most 2")
	return nil
}
