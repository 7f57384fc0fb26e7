package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
)

// A result is one line of output.
type result struct {
	Measure  string    `json:"measure"`
	Value    float64   `json:"value"`
	Samples  []float64 `json:"samples"`
	Evidence any       `json:"evidence"`
	Detail   string    `json:"detail"`
}

// compareBuilds runs a group again with another binary and the same parameters. It returns the
// ratio of each current result to that build's.
func compareBuilds(binary, group string, current []result) (ratios []result, err error) {
	cmd := exec.Command("/proc/self/exe", slices.Concat(os.Args[1:], []string{"-previous=", "-run=^" + group + "$"})...)
	cmd.Env = append(os.Environ(), "SHARDWELL_BIN="+binary)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("run %s: %w", binary, err)
	}
	lines := json.NewDecoder(bytes.NewReader(out))
	for _, r := range current {
		var previous result
		if err := lines.Decode(&previous); err != nil {
			return nil, fmt.Errorf("read %s of %s: %w", r.Measure, binary, err)
		}
		if previous.Measure == r.Measure && previous.Value != 0 {
			ratio := r.Value / previous.Value
			ratios = append(ratios, result{r.Measure + "_vs_previous", ratio, []float64{ratio}, previous, "this build / " + binary})
		}
	}
	return ratios, nil
}
