package main

import (
	"bytes"
	"fmt"
	"html"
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

// A panel compares clients on one workload. It has at least one bar, and the fastest comes first.
type panel struct {
	title string
	bars  []bar
}

// A chart is a row of panels under a title. Widths are in pixels.
type chart struct {
	title                  string
	panelWidth, labelWidth int
}

// Dimensions that all charts share, in pixels.
const (
	headerHeight = 60
	rowHeight    = 32
	valueWidth   = 70
)

// draw renders the panels as SVG. Each has its own linear scale, which starts at zero.
func (c chart) draw(panels ...panel) []byte {
	rows := 0
	for _, p := range panels {
		rows = max(rows, len(p.bars))
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]d %[2]d" width="%[1]d" height="%[2]d"`+
		` font-family="sans-serif" font-size="13">
<rect width="%[1]d" height="%[2]d" fill="white"/>
<text x="16" y="24" font-weight="bold">%[3]s</text>
`, c.panelWidth*len(panels), headerHeight+rowHeight*rows, html.EscapeString(c.title))
	for i, p := range panels {
		c.drawPanel(&b, p, i*c.panelWidth)
	}
	b.WriteString("</svg>\n")
	return b.Bytes()
}

func (c chart) drawPanel(b *bytes.Buffer, p panel, left int) {
	fmt.Fprintf(b, `<text x="%d" y="48">%s</text>`+"\n", left+16, html.EscapeString(p.title))
	x := left + c.labelWidth
	longest := float64(c.panelWidth - c.labelWidth - valueWidth)
	for i, r := range p.bars {
		y := headerHeight + i*rowHeight
		length := longest * r.seconds / p.bars[len(p.bars)-1].seconds
		fill := "#888888"
		if r.label == clientLabels["shardwell"] {
			fill = "#0058a8"
		}
		decimals := 1
		if r.seconds < 1 {
			decimals = 2
		}
		fmt.Fprintf(b, `<text x="%d" y="%d" text-anchor="end">%s</text>`, x-8, y+15, html.EscapeString(r.label))
		fmt.Fprintf(b, `<rect x="%d" y="%d" width="%.1f" height="22" fill="%s"/>`, x, y, length, fill)
		fmt.Fprintf(b, `<text x="%.1f" y="%d">%.*f s</text>`+"\n", float64(x)+length+8, y+15, decimals, r.seconds)
	}
}
