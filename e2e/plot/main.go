// Command plot charts broadcast time against cluster size from the output of bench.
//
//	go -C e2e run ./bench -run '^broadcast(2|4|8|12|Swarm.*)$' >lines
//	go -C e2e run ./plot -svg broadcast.svg <lines
//
// It also prints the values as a table. Times are multiples of S/B, the object size divided by the
// link rate.
//
// With -chart clients, it draws the cold read time of each S3 client as a bar instead.
//
//	go -C e2e run ./bench -run '^clients$' >lines
//	go -C e2e run ./plot -chart clients -svg ../docs/clients.svg <lines
package main

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
)

// maxLineBytes limits the length of an input line.
const maxLineBytes = 16 << 20

func main() {
	svg := flag.String("svg", "", "file to write the drawing to")
	name := flag.String("chart", "broadcast", "chart to draw: broadcast or clients")
	flag.Parse()
	plot := map[string]func(io.Reader, io.Writer, string) error{"broadcast": plotBroadcast, "clients": plotClients}[*name]
	if plot == nil || *svg == "" || flag.NArg() > 0 {
		fmt.Fprintln(os.Stderr, "usage: plot [-chart broadcast|clients] -svg FILE <LINES")
		os.Exit(2)
	}
	if err := plot(os.Stdin, os.Stdout, *svg); err != nil {
		fmt.Fprintln(os.Stderr, "plot:", err)
		os.Exit(1)
	}
}

func plotBroadcast(in io.Reader, out io.Writer, svg string) error {
	points, err := read(in)
	if err != nil {
		return err
	}
	if len(points) < 2 {
		return fmt.Errorf("input has %d cluster sizes, need at least 2", len(points))
	}
	if err := table(out, points); err != nil {
		return err
	}
	return os.WriteFile(svg, draw(points), 0o644)
}

// A point holds the times for one cluster size, as multiples of S/B. Zero means not measured.
type point struct {
	nodes              int
	ours, swarm, naive float64
}

// A line is one measure printed by bench.
type line struct {
	Measure  string          `json:"measure"`
	Value    float64         `json:"value"`
	Detail   string          `json:"detail"`
	Evidence json.RawMessage `json:"evidence"`
}

// A comparison is the evidence of a broadcast_vs_swarm measure.
type comparison struct {
	Nodes            int       `json:"nodes"`
	BoundSeconds     []float64 `json:"boundSeconds"`
	OurSeconds       []float64 `json:"ourSeconds"`
	BestSwarmSeconds []float64 `json:"bestSwarmSeconds"`
	NaiveSeconds     []float64 `json:"naiveSeconds"`
}

var (
	efficiency = regexp.MustCompile(`^broadcast_efficiency_(\d+)$`)
	versus     = regexp.MustCompile(`^broadcast_vs_swarm(_\d+)?$`)
)

// read returns the points sorted by cluster size. A repeated measure replaces the earlier one.
func read(in io.Reader) ([]point, error) {
	byNodes := map[int]*point{}
	at := func(n int) *point {
		if byNodes[n] == nil {
			byNodes[n] = &point{nodes: n}
		}
		return byNodes[n]
	}
	alone := map[int]float64{} // from broadcast_efficiency_N
	lines := bufio.NewScanner(in)
	lines.Buffer(nil, maxLineBytes)
	for number := 1; lines.Scan(); number++ {
		var l line
		if err := json.Unmarshal(lines.Bytes(), &l); err != nil {
			return nil, fmt.Errorf("line %d is not bench output: %w", number, err)
		}
		if m := efficiency.FindStringSubmatch(l.Measure); m != nil && l.Value > 0 {
			n, _ := strconv.Atoi(m[1])
			alone[n] = 1 / l.Value
		}
		if !versus.MatchString(l.Measure) {
			continue
		}
		var c comparison
		if err := json.Unmarshal(l.Evidence, &c); err != nil || c.Nodes < 1 {
			return nil, fmt.Errorf("line %d, %s: no evidence of a comparison (%v)", number, l.Measure, err)
		}
		p := at(c.Nodes)
		p.ours, p.swarm, p.naive = medianRatio(c.OurSeconds, c.BoundSeconds), medianRatio(c.BestSwarmSeconds, c.BoundSeconds), medianRatio(c.NaiveSeconds, c.BoundSeconds)
	}
	for n, t := range alone {
		at(n).ours = t
	}
	var points []point
	for _, p := range byNodes {
		points = append(points, *p)
	}
	slices.SortFunc(points, func(a, b point) int { return a.nodes - b.nodes })
	return points, lines.Err()
}

// medianRatio returns the median of t[i]/bound[i], or 0 if there are no values.
func medianRatio(t, bound []float64) float64 {
	var r []float64
	for i := range min(len(t), len(bound)) {
		if bound[i] > 0 {
			r = append(r, t[i]/bound[i])
		}
	}
	slices.Sort(r)
	switch n := len(r); {
	case n == 0:
		return 0
	case n%2 == 0:
		return (r[n/2-1] + r[n/2]) / 2
	default:
		return r[n/2]
	}
}

// table prints the points as a Markdown table.
func table(out io.Writer, points []point) error {
	text := "| N | direct download | best swarm | ours | bound |\n|---|---|---|---|---|\n"
	for _, p := range points {
		text += fmt.Sprintf("| %d | %s | %s | %s | 1 |\n", p.nodes, figure(p.naive), figure(p.swarm), figure(p.ours))
	}
	_, err := io.WriteString(out, text)
	return err
}

func figure(v float64) string {
	if v == 0 {
		return ""
	}
	return strconv.FormatFloat(v, 'f', 2, 64)
}
