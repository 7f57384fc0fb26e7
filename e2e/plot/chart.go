package main

import (
	"bytes"
	"fmt"
	"html"
)

// highlighted is the label of the bar that has a color.
const highlighted = "Shardwell"

// Dimensions in pixels.
const (
	headerHeight = 80
	rowHeight    = 32
	panelWidth   = 300
	labelWidth   = 108
	valueWidth   = 56
)

type bar struct {
	label string
	value float64
}

// A panel compares systems on a linear scale that starts at zero.
type panel struct {
	title  string
	better string  // "Higher" or "Lower"
	format string  // of a value
	scale  float64 // the value of a bar of full length
	bars   []bar
}

// draw renders a row of panels, which have equally many bars, as SVG.
func draw(title string, panels ...panel) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %[1]d %[2]d" width="%[1]d" height="%[2]d"`+
		` font-family="sans-serif" font-size="13">
<rect width="%[1]d" height="%[2]d" fill="white"/>
<text x="16" y="24" font-weight="bold">%[3]s</text>
`, panelWidth*len(panels), headerHeight+rowHeight*len(panels[0].bars), html.EscapeString(title))
	for i, p := range panels {
		p.draw(&b, i*panelWidth)
	}
	b.WriteString("</svg>\n")
	return b.Bytes()
}

func (p panel) draw(b *bytes.Buffer, left int) {
	fmt.Fprintf(b, `<text x="%d" y="52">%s</text>`+"\n", left+16, html.EscapeString(p.title))
	fmt.Fprintf(b, `<text x="%d" y="69" fill="#555555" font-style="italic">%s is better</text>`+"\n", left+16, p.better)
	x := left + labelWidth
	for i, r := range p.bars {
		y := headerHeight + i*rowHeight
		length := int((panelWidth - labelWidth - valueWidth) * r.value / p.scale)
		fill := "#888888"
		if r.label == highlighted {
			fill = "#0058a8"
		}
		fmt.Fprintf(b, `<text x="%d" y="%d" text-anchor="end">%s</text>`, x-8, y+15, html.EscapeString(r.label))
		fmt.Fprintf(b, `<rect x="%d" y="%d" width="%d" height="22" fill="%s"/>`, x, y, max(1, length), fill)
		fmt.Fprintf(b, `<text x="%d" y="%d">%s</text>`+"\n", x+length+8, y+15, fmt.Sprintf(p.format, r.value))
	}
}
