package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

// plotClients draws the results of the clients benchmark and prints them as a Markdown table.
func plotClients(in io.Reader, out io.Writer, svg string) error {
	bars, err := readBars(in)
	if err != nil {
		return err
	}
	text := "| Client | Seconds |\n|---|---|\n"
	for _, b := range bars {
		text += fmt.Sprintf("| %s | %.2f |\n", b.label, b.seconds)
	}
	if _, err := io.WriteString(out, text); err != nil {
		return err
	}
	c := chart{title: "Cold read time (lower is better)", panelWidth: 640, labelWidth: 180}
	return os.WriteFile(svg, c.draw(panel{bars[0].detail, bars}), 0o644)
}

// readBars returns at least one bar, fastest first. A repeated measure replaces the earlier one.
func readBars(in io.Reader) (bars []bar, _ error) {
	lines, err := readLines(in)
	if err != nil {
		return nil, err
	}
	for i, l := range lines {
		name, ok := strings.CutPrefix(l.Measure, "cold_read_s_")
		if !ok {
			continue
		}
		if l.Value <= 0 {
			return nil, fmt.Errorf("line %d: %s is not positive", i+1, l.Measure)
		}
		label := cmp.Or(clientLabels[name], name)
		bars = slices.DeleteFunc(bars, func(b bar) bool { return b.label == label })
		bars = append(bars, bar{label, l.Detail, l.Value})
	}
	if len(bars) == 0 {
		return nil, errors.New("input has no results of the clients benchmark")
	}
	slices.SortStableFunc(bars, func(a, b bar) int { return cmp.Compare(a.seconds, b.seconds) })
	return bars, nil
}
