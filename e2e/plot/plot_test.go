package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const root = "../.."

var newBuild = build{"9.9.9", "abcdef01", "a machine"}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestPagesMatchResults(t *testing.T) {
	r, err := readResults(root)
	must(t, err)
	files, err := r.render(root)
	must(t, err)
	for name, want := range files {
		got, err := os.ReadFile(filepath.Join(root, name))
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s is out of date (%v); run make docs", name, err)
		}
	}
}

func TestMeasuringAgainLeavesOneVersion(t *testing.T) {
	r, err := readResults(root)
	must(t, err)
	count := len(r.lines)
	log, err := r.encode()
	must(t, err)
	must(t, r.merge(bytes.NewReader(log), newBuild, io.Discard))
	if len(r.lines) != count {
		t.Errorf("%d lines became %d", count, len(r.lines))
	}
	files, err := r.render(root)
	must(t, err)
	delete(files, resultsFile)
	for name, text := range files {
		if strings.HasPrefix(name, "README") {
			continue // only the benchmark page and its charts name versions
		}
		versions := regexp.MustCompile(`\d+\.\d+\.\d+`).FindAllString(string(text), -1)
		if got := joinDistinct(versions, ", "); got != newBuild.Version {
			t.Errorf("%s names the versions %q", name, got)
		}
	}
}

func TestMergeReplacesOnlyTheSameCase(t *testing.T) {
	r := results{lines: []line{
		{Measure: "m", Detail: "epoch 1 took 0.31 s; slowed 10 times", Value: 1},
		{Measure: "m", Detail: "epoch 2", Value: 2, Version: "0.1.0"},
	}}
	const log = "bench: progress\n" + `{"measure":"m","value":3,"detail":"epoch 1 took 0.26 s; slowed 20 times"}`
	must(t, r.merge(strings.NewReader(log), newBuild, io.Discard))
	if len(r.lines) != 2 || r.Ratio("m epoch 1", "m epoch 2") != 1.5 || r.Versions() != "0.1.0, 9.9.9" {
		t.Errorf("lines = %+v", r.lines)
	}
}

func TestInvalidRunsAreNotPublished(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, "docs"), 0o755))
	for _, fields := range []string{
		`"measure":"dc_warm_efficiency","evidence":[{"machineBusiest":0.5},{"machineBusiest":0.91}]`,
		`"measure":"save_lost_s","evidence":[{"MachineCPU":0.81}]`,
		`"measure":"broadcast_efficiency","evidence":[{"Seconds":[1,2],"MachineCPU":0.81}]`,
		`"measure":"rival_s","detail":"large, epoch 1, s5cmd"`,
	} {
		text := `{"version":"v","commit":"c","machine":"m",` + fields + "}"
		var r results
		if err := r.merge(strings.NewReader(text), newBuild, io.Discard); err == nil || len(r.lines) > 0 {
			t.Errorf("merged %s", text)
		}
		must(t, os.WriteFile(filepath.Join(dir, resultsFile), []byte(text), 0o644))
		if _, err := readResults(dir); err == nil {
			t.Errorf("read %s", text)
		}
	}
}

func TestRowsShowTheirMeasures(t *testing.T) {
	r, err := readResults(root)
	must(t, err)
	var log bytes.Buffer
	for _, name := range []string{
		"dc_sharded_over_direct unshared", "dc_sharded_over_direct writable",
		"dc_restore_efficiency chart", "dc_first_epoch_utilization uncached",
	} {
		measure, row, _ := strings.Cut(name, " ")
		fmt.Fprintf(&log, `{"measure":%q,"value":0.5,"evidence":[{"seconds":4,"computeSeconds":1,"originCopies":1.1}],`+
			`"detail":"%s: 3 nodes with 100 Gbit/s, 16Gi of memory, 4 drives and 32 GiB each"}`+"\n", measure, row)
	}
	for system, cpu := range map[string]int{"shardwell": 4, "parallel": 1, "s5cmd": 3, "rclone": 2, "mount-s3": 5, "geesefs": 5} {
		for epoch := range 2 {
			fmt.Fprintf(&log, `{"measure":"rival_s","detail":"epochs, epoch %d, %s; HTTPS","evidence":[{"CPUSeconds":9,"ReadMiB":512},`+
				`{"CPUSeconds":0,"ReadMiB":512},{"CPUSeconds":%d,"ReadMiB":512}]}`+"\n", epoch+1, system, cpu)
		}
	}
	for epoch := range 4 {
		const format = `{"measure":"utilization","detail":"%s, shardwell, epoch %d","value":0.%d,` +
			`"evidence":[{"OriginRequests":"GET 206: 7, LIST 200: 2"}]}` + "\n"
		fmt.Fprintf(&log, format, "fresh", epoch+1, epoch+1)
		fmt.Fprintf(&log, format, "expired", epoch+1, epoch+5)
	}
	log.WriteString(`=== RUN   TestMonth
{"measure":"month_origin_mib","value":5000,"detail":"25 days; seed 1"}
{"measure":"month_least_mib","value":4900,"detail":"25 days; seed 1"}
{"measure":"month_read_mib","value":9000,"detail":"25 days; seed 1"}
{"measure":"month_origin_mib","value":500,"detail":"3 days; seed 1"}
{"measure":"broadcast_efficiency","value":0.8,"detail":"8 nodes at 100 Mbit/s read 1 x 1140 MiB; striped"}
{"measure":"plaintext_cores_for_100_gbit","value":7.2,"detail":"in cores"}
`)
	must(t, r.merge(&log, newBuild, io.Discard))
	files, err := r.render(root)
	must(t, err)
	for want, name := range map[string]string{
		"3 × 32 GiB at 100 Gbit/s, slowed clock | 4.0 s | 2.0 s | – | 9.9.9 (abcdef01) |\n|": "docs/benchmarks.md",

		"| 4.0 s; copies downloaded: 1.10 | 2.0 s; copies: 3 |": "docs/benchmarks.md",

		"expired data | 60%, 80% |":                  "docs/benchmarks.md",
		"fresh data | 20%, 40% |":                    "docs/benchmarks.md",
		"fresh data, 7 |":                            "docs/benchmarks.md",
		"| 5000; the least possible is 4900 | 9000 ": "docs/benchmarks.md",
		"| 125.0 s | At least 799.9 s":               "docs/benchmarks.md",
		"cores**, or 7 with":                         "docs/benchmarks.md",
		"Gbit/s, or from 7 with":                     "README.md",
		"25% over 4.0 s":                             "docs/benchmarks.md",
		"| 8.0 s | 2.0 s | 4.0 s (rclone) |":         "docs/benchmarks.md",
		"shards | 8.00, 0 | 2.00, 0 |":               "docs/benchmarks.md",
		"2.00<!-- end --> times":                     "README.md",
		"2.00<!-- end --> 倍":                         "README.zh-CN.md",
	} {
		if !bytes.Contains(files[name], []byte(want)) {
			t.Errorf("%s lacks %q", name, want)
		}
	}
}

func TestParallelBaselineStandsBesideTheStreamedOne(t *testing.T) {
	var r results
	for system, value := range map[string]float64{"direct": 0.5, "parallel": 0.75} {
		r.lines = append(r.lines, line{Measure: "utilization", Value: value, Detail: "slow, " + system + ", epoch 1"})
	}
	if got := r.epochPanel("", "slow", 2).bars[2]; got != (bar{"S3, parallel", 75}) {
		t.Errorf("bar = %v", got)
	}
	if got := r.NoCache("slow"); got != 0.75 {
		t.Errorf("the summary's baseline is %v", got)
	}
}

func TestMissingMeasureFails(t *testing.T) {
	if _, err := (&results{}).render(root); err == nil {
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
