package main

import (
	"encoding/xml"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const lines = `{"measure":"broadcast_efficiency_8","value":0.8,"samples":[0.8],"evidence":{},"detail":""}
`

func TestPlotClients(t *testing.T) {
	const clients = `{"measure":"cold_read_s_shardwell","value":9}
{"measure":"cold_read_s_shardwell","value":4}
{"measure":"cold_read_s_s5cmd","value":2,"detail":"a < b"}
`
	svg := filepath.Join(t.TempDir(), "out.svg")
	if err := plotClients(strings.NewReader(lines), io.Discard, svg); err == nil {
		t.Error("input without clients was accepted")
	}
	var out strings.Builder
	if err := plotClients(strings.NewReader(lines+clients), &out, svg); err != nil {
		t.Fatal(err)
	}
	if want := "| s5cmd | 2.00 |\n| Shardwell | 4.00 |\n"; !strings.HasSuffix(out.String(), want) {
		t.Errorf("table = %q, want suffix %q", out.String(), want)
	}
	drawn, err := os.ReadFile(svg)
	if err != nil {
		t.Fatal(err)
	}
	var chart struct {
		Rects []struct {
			Width float64 `xml:"width,attr"`
		} `xml:"rect"`
	}
	if err := xml.Unmarshal(drawn, &chart); err != nil {
		t.Fatal(err)
	}
	if r := chart.Rects; len(r) != 3 || r[2].Width != 2*r[1].Width {
		t.Errorf("rectangles = %v, want a background and two bars in the ratio 1:2", r)
	}
}
