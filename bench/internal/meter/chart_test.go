package meter

import (
	"encoding/xml"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestChartsAreWellFormed(t *testing.T) {
	series := []Series{{Name: "a < b", Values: []float64{0, 5, 50}}}
	for _, svg := range [][]byte{
		Bars("bars", []Panel{{Title: "empty"}, {Series: series}}, Short),
		Timeline{Seconds: 3, Every: time.Second, Grid: []string{"1", "10"}, Height: math.Log10, Series: series}.SVG(),
	} {
		var drawn struct {
			Texts []string `xml:"text"`
		}
		require.NoError(t, xml.Unmarshal(svg, &drawn))
		require.Contains(t, drawn.Texts, "a < b")
		require.NotRegexp(t, "NaN|Inf", string(svg))
	}
}
