package meter

import (
	"fmt"
	"math"
)

// A Plot is a chart of curves whose values are small ratios. Both axes begin at zero.
type Plot struct {
	Title, XName, YName string
	Curves              []Curve
}

// A Curve is a named line through points.
type Curve struct {
	Name   string
	Colour Colour
	Points []Point
}

// A Point is a position in a Plot.
type Point struct{ X, Y float64 }

// SVG draws the chart.
func (p Plot) SVG() []byte {
	const left, right, top, bottom, gridStep = 70.0, chartWidth - 20.0, 60.0, 300.0, 0.25
	end := Point{1, 1}
	for _, curve := range p.Curves {
		for _, at := range curve.Points {
			end.X = max(end.X, math.Ceil(at.X))
			end.Y = max(end.Y, math.Ceil(at.Y/gridStep)*gridStep)
		}
	}
	x := func(v float64) float64 { return left + v/end.X*(right-left) }
	y := func(v float64) float64 { return bottom - v/end.Y*(bottom-top) }
	var c canvas
	for v := 0.0; v <= end.Y; v += gridStep {
		c.line(left, y(v), right, y(v), `stroke="#ddd"`)
		c.text(left-6, y(v)+4, `text-anchor="end"`, fmt.Sprint(v))
	}
	for v := 0.0; v <= end.X; v++ {
		c.text(x(v), bottom+16, `text-anchor="middle"`, fmt.Sprint(v))
	}
	c.text(left-6, top-14, `text-anchor="end"`, p.YName)
	c.text(right, bottom+32, `text-anchor="end"`, p.XName)
	for i, curve := range p.Curves {
		for j, at := range curve.Points {
			from := curve.Points[max(j-1, 0)]
			c.line(x(from.X), y(from.Y), x(at.X), y(at.Y), fmt.Sprintf(`stroke="%s" stroke-width="1.5"`, curve.Colour))
			c.box(x(at.X)-3, y(at.Y)-3, 6, 6, curve.Colour)
		}
		legend := left + float64(i)*(right-left)/float64(len(p.Curves))
		c.box(legend, bottom+40, 12, 12, curve.Colour)
		c.text(legend+16, bottom+50, "", curve.Name)
	}
	return c.finishSVG(p.Title, bottom+62)
}
