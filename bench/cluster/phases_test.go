package main

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOutage(t *testing.T) {
	t.Parallel()
	out := t.TempDir()
	results, err := brief(t, out, "-suite", "phases", "-systems", "kvstore", "-workloads", "outage")
	require.NoError(t, err)
	require.NotZero(t, results[0].Figures.values(phaseReturn, "max ms")[0])
	svg, err := os.ReadFile(filepath.Join(out, "test.svg"))
	require.NoError(t, err)
	var drawn struct {
		Lines []struct{} `xml:"polyline"`
	}
	require.NoError(t, xml.Unmarshal(svg, &drawn))
	require.Len(t, drawn.Lines, 1)
}

func TestJoinUnderArrivals(t *testing.T) {
	long(t)
	results, err := brief(t, t.TempDir(), "-suite", "phases", "-systems", "clients", "-workloads", "join")
	require.NoError(t, err)
	require.NotZero(t, results[0].Figures.values(phaseJoined, "max ms")[0])
}

// A stall of a second counts for all the puts that were due in it, not only for those in flight.
func TestArrivalsCountFromWhenTheyWereDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		l := load{data: newData(10, 100), store: &badStore{down: now.Add(time.Second + time.Millisecond), up: now.Add(2 * time.Second)},
			command: command{Callers: 4, Rate: 100, From: now}}
		a := l.startOpenLoop(func() int { return 2 })
		time.Sleep(4 * time.Second)
		waits := a.stopAt(time.Now())
		require.InDelta(t, 400, len(waits), 5)
		spans := []phaseSpan{{phaseSteady, 0, time.Second + time.Millisecond}, {phaseKill, time.Second + time.Millisecond, 2 * time.Second}}
		attributeInFlightToKill(waits, spans)
		got := phaseFigures(waits, spans)
		require.Equal(t, []float64{10}, got.values(phaseSteady, "max ms"))
		require.InDelta(t, 630, got.values(phaseKill, "p50 ms")[0], 40)
		require.NotZero(t, got.values(phaseKill, "attempts failed")[0])
	})
}
