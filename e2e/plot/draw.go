package main

import (
	"bytes"
	"fmt"
	"math"
)

// Chart dimensions in pixels. Both axes are logarithmic.
const (
	width, height            = 640, 400
	left, right, top, bottom = 56, 130, 24, 48
	ticks                    = 16 // largest grid line value
)

// A curve is one data series.
type curve struct {
	name, colour string
	at           func(point) float64
}

var curves = []curve{
	{"direct download", "#888888", func(p point) float64 { return p.naive }},
	{"best swarm", "#c05a00", func(p point) float64 { return p.swarm }},
	{"Shardwell", "#0058a8", func(p point) float64 { return p.ours }},
	{"bound, S/B", "#000000", func(point) float64 { return 1 }},
}

// A scale maps values to coordinates.
type scale struct{ minX, maxX, maxY float64 }

func scaleOf(points []point) scale {
	s := scale{float64(points[0].nodes), float64(points[len(points)-1].nodes), 2}
	for _, p := range points {
		s.maxY = max(s.maxY, p.naive, p.swarm, p.ours)
	}
	return s
}

func (s scale) x(n float64) float64 {
	return left + (width-left-right)*math.Log(n/s.minX)/math.Log(s.maxX/s.minX)
}

func (s scale) y(t float64) float64 {
	return height - bottom - (height-top-bottom)*math.Log(t)/math.Log(s.maxY)
}

// draw renders the chart as SVG.
func draw(points []point) []byte {
	var b bytes.Buffer
	s := scaleOf(points)
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%d" height="%d" font-family="sans-serif" font-size="13">`+"\n", width, height, width, height)
	fmt.Fprintf(&b, `<rect width="%d" height="%d" fill="white"/>`+"\n", width, height)
	for t := 1.0; t <= min(ticks, s.maxY); t *= 2 {
		fmt.Fprintf(&b, `<path d="M%d %.1fH%d" stroke="#dddddd"/><text x="%d" y="%.1f" text-anchor="end">%g</text>`+"\n", left, s.y(t), width-right, left-8, s.y(t)+4, t)
	}
	for _, p := range points {
		x := s.x(float64(p.nodes))
		fmt.Fprintf(&b, `<path d="M%.1f %dV%d" stroke="#dddddd"/><text x="%.1f" y="%d" text-anchor="middle">%d</text>`+"\n", x, top, height-bottom, x, height-bottom+18, p.nodes)
	}
	fmt.Fprintf(&b, `<text x="%d" y="%d" text-anchor="middle">nodes that read one object at once (N)</text>`+"\n", (left+width-right)/2, height-10)
	fmt.Fprintf(&b, `<text transform="translate(16 %d) rotate(-90)" text-anchor="middle">time until the last node finishes, T over S/B</text>`+"\n", (top+height-bottom)/2)
	for _, c := range curves {
		s.curve(&b, c, points)
	}
	b.WriteString("</svg>\n")
	return b.Bytes()
}

// curve draws a series and its label. The bound's label is lowered to avoid overlapping
// Shardwell's.
func (s scale) curve(b *bytes.Buffer, c curve, points []point) {
	path, dots := "", ""
	var x, y float64
	for _, p := range points {
		t := c.at(p)
		if t == 0 {
			continue
		}
		step := "L"
		if path == "" {
			step = "M"
		}
		x, y = s.x(float64(p.nodes)), s.y(t)
		path += fmt.Sprintf("%s%.1f %.1f", step, x, y)
		if c.name != curves[len(curves)-1].name {
			dots += fmt.Sprintf(`<circle cx="%.1f" cy="%.1f" r="3.5" fill="%s"/>`, x, y, c.colour)
		}
	}
	if path == "" {
		return
	}
	shift := 4.0
	if dots == "" {
		shift = 14
	}
	fmt.Fprintf(b, `<path d="%s" fill="none" stroke="%s" stroke-width="2"/>%s<text x="%.1f" y="%.1f" fill="%s">%s</text>`+"\n", path, c.colour, dots, x+8, y+shift, c.colour, c.name)
}
