package meter

import (
	"bytes"
	"fmt"
	"html"
	"math"
	"time"
)

const chartWidth = 760

// A Colour is an index into the chart palette. Colour 0 is the highlight colour.
type Colour int

func (c Colour) String() string {
	palette := [...]string{"#d1495b", "#30638e", "#5b8e7d", "#8d6a9f", "#edae49", "#6c757d", "#7fb7be", "#bbbbbb"}
	return palette[int(c)%len(palette)]
}

// A Series is a named list of values: one per round in a Panel, or one per sample in a Timeline.
type Series struct {
	Name   string
	Colour Colour
	Values []float64
}

// A Panel is a group of bars with a common scale.
type Panel struct {
	Title  string
	Series []Series
}

// Bars returns an SVG chart with a bar for the median of each series and a thin line from its minimum to its
// maximum. label formats the median.
func Bars(title string, panels []Panel, label func(float64) string) []byte {
	const left, right, bar, gap = 110.0, chartWidth - 130.0, 16.0, 4.0
	var c canvas
	y := 38.0
	for _, p := range panels {
		highest := 0.0
		for _, s := range p.Series {
			highest = max(highest, SpreadOf(s.Values).High)
		}
		if highest == 0 {
			continue
		}
		x := func(v float64) float64 { return left + v/highest*(right-left) }
		c.text(left, y+14, `font-weight="bold"`, p.Title)
		y += 26
		for _, s := range p.Series {
			rounds := SpreadOf(s.Values)
			c.text(left-6, y+12, `text-anchor="end"`, s.Name)
			c.box(left, y, x(rounds.Median)-left, bar, s.Colour)
			c.line(x(rounds.Low), y+bar/2, x(rounds.High), y+bar/2, `stroke="#222"`)
			c.text(x(rounds.High)+6, y+12, "", label(rounds.Median))
			y += bar + gap
		}
		y += gap
	}
	return c.finishSVG(title, y+10)
}

// A Timeline is a chart of samples over time.
type Timeline struct {
	Title string
	// Seconds is the length of the time axis. Later samples are not drawn.
	Seconds float64
	// Every is the interval between samples.
	Every time.Duration
	// Grid holds the labels of two or more evenly spaced grid lines, from bottom to top.
	Grid []string
	// Height maps a value to a vertical position between 0 (the lowest grid line) and 1 (the highest).
	Height func(float64) float64
	Events []Event
	Series []Series
}

// An Event is a point in time that a Timeline marks with a vertical line.
type Event struct {
	Second float64
	Name   string
}

// SVG draws the chart.
func (t Timeline) SVG() []byte {
	const left, right, top, bottom = 70.0, chartWidth - 20.0, 60.0, 300.0
	x := func(second float64) float64 { return left + second/t.Seconds*(right-left) }
	y := func(height float64) float64 { return bottom - min(max(height, 0), 1)*(bottom-top) }
	var c canvas
	for i, label := range t.Grid {
		at := y(float64(i) / float64(len(t.Grid)-1))
		c.line(left, at, right, at, `stroke="#ddd"`)
		c.text(left-6, at+4, `text-anchor="end"`, label)
	}
	for second := 0.0; second <= t.Seconds; second += max(math.Ceil(t.Seconds/13), 1) {
		c.text(x(second), bottom+16, `text-anchor="middle"`, fmt.Sprint(second, " s"))
	}
	for _, e := range t.Events {
		c.line(x(e.Second), top, x(e.Second), bottom, `stroke="#555" stroke-dasharray="3"`)
		c.text(x(e.Second), top-6, `text-anchor="middle"`, e.Name)
	}
	for i, s := range t.Series {
		fmt.Fprintf(&c, `<polyline fill="none" stroke="%s" stroke-width="1.5" points="`, s.Colour)
		for j, v := range s.Values {
			if at := (float64(j) + 0.5) * t.Every.Seconds(); at <= t.Seconds {
				fmt.Fprintf(&c, "%.0f,%.0f ", x(at), y(t.Height(v)))
			}
		}
		c.WriteString("\"/>\n")
		legend := left + float64(i)*(right-left)/float64(len(t.Series))
		c.box(legend, bottom+28, 12, 12, s.Colour)
		c.text(legend+16, bottom+38, "", s.Name)
	}
	return c.finishSVG(t.Title, bottom+50)
}

// A canvas collects the elements of a drawing.
type canvas struct{ bytes.Buffer }

func (c *canvas) text(x, y float64, style, text string) {
	fmt.Fprintf(c, `<text x="%.0f" y="%.0f" %s>%s</text>`+"\n", x, y, style, html.EscapeString(text))
}

func (c *canvas) line(x1, y1, x2, y2 float64, style string) {
	fmt.Fprintf(c, `<path d="M%.0f %.0fL%.0f %.0f" %s/>`+"\n", x1, y1, x2, y2, style)
}

func (c *canvas) box(x, y, width, height float64, fill Colour) {
	fmt.Fprintf(c, `<rect x="%.0f" y="%.0f" width="%.1f" height="%.0f" fill="%s"/>`+"\n", x, y, width, height, fill)
}

// finishSVG adds the title and returns the SVG document. A white background keeps it readable on dark pages.
func (c *canvas) finishSVG(title string, height float64) []byte {
	c.text(10, 24, `font-size="15" font-weight="bold"`, title)
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %.0f" font-family="sans-serif" font-size="12">
<rect width="100%%" height="100%%" fill="#fff"/>
%s</svg>
`, chartWidth, height, c.Bytes())
}
