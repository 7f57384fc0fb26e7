package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const docs = "../../docs"

func TestPageMatchesResults(t *testing.T) {
	r, err := readResults(docs)
	if err != nil {
		t.Fatal(err)
	}
	files, err := r.render()
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		got, err := os.ReadFile(filepath.Join(docs, name))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("docs/%s is out of date (%v); run make docs", name, err)
		}
	}
}

func TestParallelBaselineStandsBesideTheStreamedOne(t *testing.T) {
	var r results
	for system, value := range map[string]float64{"direct": 0.5, "parallel": 0.75} {
		r.lines = append(r.lines, line{Measure: "utilization", Value: value, Detail: "slow, " + system + ", epoch 1"})
	}
	if row := r.Row("slow"); !strings.Contains(row, "| 0.50 | 0.75 |") {
		t.Errorf("row = %q", row)
	}
	if got := r.epochPanel("", "slow", 2).bars[2]; got != (bar{"S3, parallel", 75}) {
		t.Errorf("bar = %v", got)
	}
}

func TestRivalsGiveMediansAndMarkALoss(t *testing.T) {
	evidence := []byte(`[{"CPUSeconds":9,"ReadMiB":512,"PeakMiB":10,"OriginMiB":512,"Requests":7},
		{"CPUSeconds":1,"ReadMiB":512,"PeakMiB":30,"OriginMiB":600,"Requests":5},
		{"CPUSeconds":2,"ReadMiB":512,"PeakMiB":20,"OriginMiB":520,"Requests":6}]`)
	r := results{lines: []line{
		{Measure: "rival_s", Value: 2, Detail: "large, epoch 1, shardwell", Evidence: evidence},
		{Measure: "rival_s", Value: 1, Detail: "large, epoch 1, s5cmd", Evidence: evidence},
		{Measure: "setting", Detail: "an earlier run"},
		{Measure: "rival_s", Value: 3, Detail: "large, epoch 1, rclone", Evidence: evidence},
	}}
	const want = "| File (512 MiB read) | Shardwell | **2.000** | 4.00 | 20 | 520 | 6 |\n|  | s5cmd | 1.000 | 4.00 | 20 | 520 | 6 |"
	if got := r.Rivals("File", "large", 1); got != want || r.missing != nil {
		t.Errorf("got %q, %v; want %q", got, r.missing, want)
	}
}

func TestMissingMeasureFails(t *testing.T) {
	if _, err := (&results{}).render(); err == nil {
		t.Error("a page without results was accepted")
	}
}

func TestSizingDerivesCores(t *testing.T) {
	const gbitPerGiB = 8.589934592
	r := results{lines: []line{
		{Measure: "peer_cpu_s_per_gib", Value: gbitPerGiB}, {Measure: "peer_cpu_s_per_small_file", Value: 0.002},
	}}
	const want = "8.59 | 2.00 | 1.00, 10.0, 100"
	if got := r.Sizing("peer"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMissedTargetIsBold(t *testing.T) {
	r := results{lines: []line{{Measure: "m", Value: 1}}}
	for got, want := range map[string]string{
		r.AtLeast("m", 2):  "**1.000** | ≥ 2",
		r.AtLeast("m", 1):  "1.000 | ≥ 1",
		r.AtMost("m", 0.5): "**1.000** | ≤ 0.5",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
