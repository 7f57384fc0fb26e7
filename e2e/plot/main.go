// Command plot draws the results of a benchmark as bars, and prints the values as a table.
//
//	go -C e2e run ./bench -run '^(clients|coldMounts)$' >lines
//	go -C e2e run ./plot -bench clients -svg ../docs/clients.svg <lines
//	go -C e2e run ./plot -bench coldMounts -svg ../docs/mounts.svg <lines
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
)

// plots holds the plot function of each benchmark.
var plots = map[string]func(in io.Reader, out io.Writer, svg string) error{
	"clients":    plotClients,
	"coldMounts": plotMounts,
}

func main() {
	bench := flag.String("bench", "", "benchmark to draw: clients or coldMounts")
	svg := flag.String("svg", "", "file to write the drawing to")
	flag.Parse()
	plot := plots[*bench]
	if plot == nil || *svg == "" || flag.NArg() > 0 {
		fmt.Fprintln(os.Stderr, "usage: plot -bench clients|coldMounts -svg FILE <LINES")
		os.Exit(2)
	}
	if err := plot(os.Stdin, os.Stdout, *svg); err != nil {
		fmt.Fprintln(os.Stderr, "plot:", err)
		os.Exit(1)
	}
}

// A line is one measure printed by bench.
type line struct {
	Measure  string          `json:"measure"`
	Value    float64         `json:"value"`
	Evidence json.RawMessage `json:"evidence"`
	Detail   string          `json:"detail"`
}

func readLines(in io.Reader) ([]line, error) {
	var lines []line
	for d := json.NewDecoder(in); d.More(); {
		var l line
		if err := d.Decode(&l); err != nil {
			return nil, fmt.Errorf("line %d is not bench output: %w", len(lines)+1, err)
		}
		lines = append(lines, l)
	}
	return lines, nil
}
