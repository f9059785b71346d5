package lsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTrafficThresholds(t *testing.T) {
	for _, c := range []struct {
		traffic
		light    bool
		fillTime time.Duration
	}{
		{traffic{}, false, 0},
		{traffic{span: time.Second, reads: 10, commits: 9}, false, 0},
		{traffic{span: time.Second, reads: 10, commits: 10}, true, 0},
		{traffic{span: time.Second, commits: 20, logBytes: 8 << 20}, true, 0},
		{traffic{span: time.Second, commits: 20, logBytes: 8<<20 + 1}, false, 0},
		{traffic{span: time.Second, reads: 199}, true, 0},
		{traffic{span: time.Second, reads: 200}, true, time.Minute},
		{traffic{span: time.Second, reads: 200, logBytes: 16 << 20}, false, 4 * time.Second},
	} {
		require.Equal(t, c.light, c.isLight(), "%+v", c)
		require.Equal(t, c.fillTime, c.fillTimeBesideReaders(64<<20), "%+v", c)
	}
}

func TestTrafficWindowKeepsTheLastCompleteInterval(t *testing.T) {
	var w trafficWindow
	first := traffic{time.Second, 1, 2, 3}
	w.advance(first, time.Second)
	w.advance(traffic{2*time.Second - 1, 5, 5, 5}, time.Second)
	require.Equal(t, first, w.last)
	w.advance(traffic{3 * time.Second, 10, 10, 10}, time.Second)
	require.Equal(t, traffic{2 * time.Second, 9, 8, 7}, w.last)
}
