package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// A tradingRank is an entry in the input and output of e2e/py/trade.py.
type tradingRank struct {
	Root    string
	Workers [][]string
}

// tradedExtents returns the extents of each node and thread, in the order that shardwell.Loader would choose. It also
// submits their plans.
func (r *unpacedRun) tradedExtents(epoch int) (func(epoch, node, thread int) []extent, error) {
	ranks := make([]tradingRank, r.nodes)
	for node, m := range r.members {
		ranks[node] = tradingRank{Root: m.root, Workers: make([][]string, r.threads)}
		for thread := range r.threads {
			for _, e := range r.extents(epoch, node, thread) {
				ranks[node].Workers[thread] = append(ranks[node].Workers[thread], e.Name)
			}
		}
	}
	text, err := json.Marshal(ranks)
	if err != nil {
		return nil, err
	}
	tools := r.cluster.Tools
	cmd := exec.Command(tools.Python, filepath.Join(tools.Scripts, "trade.py"), string(text))
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(tools.Root, "deploy/python"))
	cmd.Stderr = os.Stderr
	text, err = cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("trade.py: %w", err)
	}
	err = json.Unmarshal(text, &ranks)
	return func(_, node, thread int) (extents []extent) {
		for _, name := range ranks[node].Workers[thread] {
			extents = append(extents, extent{name, 0, r.fileBytes})
		}
		return extents
	}, err
}
