package main

import (
	"encoding/xml"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func mountCase(name, evidence string) string {
	return `{"measure":"cold_vs_best_mount_case","detail":"case ` + name + `; the evidence is in seconds",` +
		`"evidence":` + evidence + "}\n"
}

func TestPlotMounts(t *testing.T) {
	in := lines +
		mountCase("4x256MiB", `{"shardwell":[9,1,4],"s3fs_16":[2,3,1],"s3fs_32":[0.5,8,8]}`) +
		mountCase("1x2048MiB", `{"shardwell":[4,6],"rclone_16":[30,30],"rclone_32":[20,20]}`) +
		`{"measure":"cold_vs_best_mount","value":0.5,"evidence":[0.5,4]}`
	svg := filepath.Join(t.TempDir(), "out.svg")
	var out strings.Builder
	if err := plotMounts(strings.NewReader(in), &out, svg); err != nil {
		t.Fatal(err)
	}
	const want = `| 4 files of 256 MiB at once | s3fs | 2.00 |
| 4 files of 256 MiB at once | Shardwell | 4.00 |
| One file of 2 GiB | Shardwell | 5.00 |
| One file of 2 GiB | rclone | 20.00 |
`
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("table = %q, want suffix %q", out.String(), want)
	}
	drawn, err := os.ReadFile(svg)
	if err != nil {
		t.Fatal(err)
	}
	var image struct {
		Rects []struct {
			Width float64 `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := xml.Unmarshal(drawn, &image); err != nil {
		t.Fatal(err)
	}
	var shares []float64
	for _, r := range image.Rects[1:] { // The first is the background.
		shares = append(shares, r.Width/image.Rects[2].Width)
	}
	if want := []float64{0.5, 1, 0.25, 1}; !slices.Equal(shares, want) {
		t.Errorf("relative lengths of the bars = %v, want %v", shares, want)
	}
}

func TestPlotMountsRejectsBadInput(t *testing.T) {
	for _, in := range []string{
		lines,
		"go: downloading",
		mountCase("large", `{"shardwell":[1]}`),
		mountCase("1x1MiB", `[1]`),
		mountCase("1x1MiB", `{}`),
		mountCase("1x1MiB", `{"shardwell":[]}`),
		mountCase("1x1MiB", `{"shardwell":[0]}`),
	} {
		if err := plotMounts(strings.NewReader(in), io.Discard, filepath.Join(t.TempDir(), "out.svg")); err == nil {
			t.Errorf("%q was accepted", in)
		}
	}
}
