package move

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/cluster"
)

func TestShareOfTurns(t *testing.T) {
	const pages, usual = 10_000, 10 * time.Millisecond
	// slowPages returns the time of a source's nth page, if every period begins with count slow pages.
	slowPages := func(count, period int, took time.Duration) func(int) time.Duration {
		return func(n int) time.Duration {
			if n%period < count {
				return took
			}
			return usual
		}
	}
	for _, test := range []struct {
		name string
		// took describes source 1, which is the first in the default order. Source 2 always takes the usual time.
		took  func(n int) time.Duration
		ended bool
		// minTurns and maxTurns limit the pages of source 1.
		minTurns, maxTurns int
	}{
		{"equal", slowPages(0, 1, 0), false, 4990, 5010},
		{"every fifth page slow", slowPages(1, 5, 10*usual), false, 4400, 5000},
		{"slow at first", slowPages(3, pages, 10*usual), false, 3000, 5000},
		{"always slow", slowPages(1, 1, 10*usual), false, 1, 20},
		{"too slow for large pages", slowPages(1, 1, 2*time.Second), false, 1, 2},
		{"equal, with other actors", slowPages(0, 1, 0), true, pages - 1, pages - 1},
		{"always slow, with other actors", slowPages(1, 1, 10*usual), true, 1, 20},
	} {
		t.Run(test.name, func(t *testing.T) {
			limits := limitsForMemory(1<<30, 1)
			from := []cluster.Target{{Node: &cluster.Node{UID: 1, Near: true}}, {Node: &cluster.Node{UID: 2, Near: true}}}
			gauges := map[uint64]sourceGauge{1: {limits: limits}, 2: {limits: limits}}
			var turns sourceTurns
			now := time.Unix(0, 0)
			taken := 0
			for turns.count = range pages {
				// Different actors show only once both sources have sent a page.
				turns.ended = test.ended && len(turns.speeds) == 2
				s := replySample{sourceUID: max(turns.choose(now, from, gauges).uid, 1), limits: limits, bytes: 1 << 20, took: usual}
				if s.sourceUID == 1 {
					s.took = test.took(taken)
					taken++
				}
				s.served = s.took - time.Millisecond
				now = now.Add(s.took)
				g := gauges[s.sourceUID]
				g.add(s, 10*time.Second)
				gauges[s.sourceUID] = g
				turns.measure(now, s)
			}
			require.GreaterOrEqual(t, taken, test.minTurns)
			require.LessOrEqual(t, taken, test.maxTurns)
		})
	}
}
