package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"html"
	"io"
	"os"
	"slices"
	"strings"
)

// clientLabels holds the display names that differ from the names in measures.
var clientLabels = map[string]string{
	"shardwell": "Shardwell", "rclone_mount": "rclone mount", "runai_streamer": "Run:ai Model Streamer",
}

// A bar is the result of one client.
type bar struct {
	label, detail string
	seconds       float64
}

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
	return os.WriteFile(svg, drawBars(bars), 0o644)
}

// readBars returns at least one bar, fastest first. A repeated measure replaces the earlier one.
func readBars(in io.Reader) (bars []bar, _ error) {
	for d, number := json.NewDecoder(in), 1; d.More(); number++ {
		var l line
		if err := d.Decode(&l); err != nil {
			return nil, fmt.Errorf("line %d is not bench output: %w", number, err)
		}
		name, ok := strings.CutPrefix(l.Measure, "cold_read_s_")
		if !ok {
			continue
		}
		if l.Value <= 0 {
			return nil, fmt.Errorf("line %d: %s is not positive", number, l.Measure)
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

// drawBars renders sorted bars as SVG, on a linear scale that starts at zero.
func drawBars(bars []bar) []byte {
	const width, header, row, labels, longest = 640, 60, 32, 180, 390 // pixels
	var b bytes.Buffer
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]d %[2]d" width="%[1]d" height="%[2]d" font-family="sans-serif" font-size="13">
<rect width="%[1]d" height="%[2]d" fill="white"/>
<text x="16" y="24" font-weight="bold">Cold read time (lower is better)</text>
<text x="16" y="44">%[3]s</text>
`, width, header+row*len(bars), html.EscapeString(bars[0].detail))
	for i, r := range bars {
		y, length, fill := header+i*row, longest*r.seconds/bars[len(bars)-1].seconds, "#888888"
		if r.label == clientLabels["shardwell"] {
			fill = "#0058a8"
		}
		fmt.Fprintf(&b, `<text x="%d" y="%d" text-anchor="end">%s</text>`, labels-8, y+15, html.EscapeString(r.label))
		fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%.1f" height="22" fill="%s"/>`, labels, y, length, fill)
		fmt.Fprintf(&b, `<text x="%.1f" y="%d">%.1f s</text>`+"\n", labels+length+8, y+15, r.seconds)
	}
	b.WriteString("</svg>\n")
	return b.Bytes()
}
