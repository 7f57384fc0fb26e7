package main

import (
	"bytes"
	"encoding/xml"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const lines = `{"measure":"broadcast_efficiency_2","value":0.8,"samples":[0.8],"evidence":{},"detail":""}
{"measure":"broadcast_origin_copies_2","value":1,"samples":[1],"evidence":null,"detail":""}
{"measure":"broadcast_efficiency_8_full_cache","value":0.5,"samples":[0.5],"evidence":{},"detail":""}
{"measure":"broadcast_vs_swarm","value":1.5,"samples":[1.5],"evidence":{"nodes":8,"boundSeconds":[10,10,20],"ourSeconds":[11,13,24],"bestSwarmSeconds":[20,20,40],"naiveSeconds":[80]},"detail":""}
{"measure":"broadcast_vs_swarm_2","value":1.5,"samples":[1.5],"evidence":{"nodes":2,"boundSeconds":[10],"ourSeconds":[15],"bestSwarmSeconds":null,"naiveSeconds":[20]},"detail":""}
`

func TestPlot(t *testing.T) {
	svg := filepath.Join(t.TempDir(), "out.svg")
	var out strings.Builder
	if err := plotBroadcast(strings.NewReader(lines), &out, svg); err != nil {
		t.Fatal(err)
	}
	want := "| 2 | 2.00 |  | 1.25 | 1 |\n| 8 | 8.00 | 2.00 | 1.20 | 1 |\n"
	if got := out.String(); !strings.HasSuffix(got, want) {
		t.Errorf("the table is\n%s, want it to end in\n%s", got, want)
	}
	drawn, err := os.ReadFile(svg)
	if err != nil {
		t.Fatal(err)
	}
	d := xml.NewDecoder(bytes.NewReader(drawn))
	for {
		if _, err := d.Token(); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatalf("%v in %s", err, drawn)
		}
	}
	if n := strings.Count(string(drawn), "<circle"); n != 5 {
		t.Errorf("%d points are drawn, want 5: one swarm was not measured\n%s", n, drawn)
	}
}

func TestInvalidInput(t *testing.T) {
	for _, in := range []string{"bench: group\n", `{"measure":"broadcast_vs_swarm","value":1,"evidence":null}`, ""} {
		if err := plotBroadcast(strings.NewReader(in), io.Discard, filepath.Join(t.TempDir(), "out.svg")); err == nil {
			t.Errorf("%q was accepted", in)
		}
	}
}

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
