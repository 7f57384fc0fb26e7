package main

import (
	"bytes"
	"encoding/json"
	"math"
	"slices"
	"strings"
	"testing"
)

// printed returns the measures that f prints.
func printed(t *testing.T, f func(*bench)) map[string]result {
	t.Helper()
	var out bytes.Buffer
	f(&bench{out: json.NewEncoder(&out), rounds: 3, base: "base"})
	results := make(map[string]result)
	for lines := json.NewDecoder(&out); lines.More(); {
		var r result
		if err := lines.Decode(&r); err != nil {
			t.Fatal(err)
		}
		results[r.Measure] = r
	}
	return results
}

func TestCompareAlternatesAndMarksLosses(t *testing.T) {
	var order []string
	got := printed(t, func(b *bench) {
		err := b.compare(func(tr *trial) error {
			order = append(order, tr.build)
			tr.record("steady", map[string]float64{"": 3, "base": 2}[tr.build], "s", nil)
			tr.record("noisy", map[string]float64{"": float64(2 + tr.round), "base": 2}[tr.build], "s", nil)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	})
	if want := []string{"base", "", "", "base", "base", ""}; !slices.Equal(order, want) {
		t.Errorf("order = %q, want %q", order, want)
	}
	for name, worse := range map[string]bool{"steady_over_base": true, "noisy_over_base": false} {
		if r := got[name]; r.Value != 1.5 || strings.Contains(r.Detail, "WORSE") != worse {
			t.Errorf("%s = %+v, want 1.5 and worse = %v", name, r, worse)
		}
	}
}

func TestTrainingSummaryCoversOnlyItsEpochs(t *testing.T) {
	slowed := map[string][3]float64{"cap40": {0.4, 0.9, 0.6}, "oversize": {0.1, 0.1, 0.1}}
	results := make(trainingResults)
	for _, row := range trainingRows() {
		u, ok := slowed[row.name]
		if !ok {
			u = [3]float64{0.9, 0.9, 0.9}
		}
		results[row.on(systemLocal)] = []trainingResult{{{Utilization: 0.8}}}
		results[row.on(systemDirect)] = []trainingResult{{{Utilization: 0.5}}}
		results[row.on(systemShardwell)] = []trainingResult{{{Utilization: u[0]}, {Utilization: u[1]}, {Utilization: u[2]}}}
	}
	got := printed(t, func(b *bench) { b.emitTrainingSummary(trainingRows(), results) })
	want := map[string]float64{"first_epoch_over_no_cache": 0.4 / 0.5, "utilization_over_local": 0.6 / 0.8}
	for name, value := range want {
		if math.Abs(got[name].Value-value) > 1e-9 {
			t.Errorf("%s = %v, want %v", name, got[name].Value, value)
		}
	}
	if len(got) != len(want) {
		t.Errorf("printed a measure whose systems did not run: %v", got)
	}
}
