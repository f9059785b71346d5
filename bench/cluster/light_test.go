package main

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLightLoadSharesItsRateAmongNodes(t *testing.T) {
	t.Parallel()
	results, err := brief(t, t.TempDir(), "-suite", "light", "-systems", "kvstore", "-workloads", "get-200")
	require.NoError(t, err)
	r := results[0]
	// A busy machine may fall behind, so only the upper bound is certain. Each of the 4 callers may round up.
	require.LessOrEqual(t, float64(r.Ops), 200*r.Seconds+4)
	require.LessOrEqual(t, r.InCallP50, r.P50)
}

func TestTimeInCallExcludesTheBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		// Each put takes 10 ms, so one caller manages half of the rate.
		l := load{data: newData(10, 100), store: &badStore{},
			command: command{Callers: 1, Rate: 200, From: now, Until: now.Add(time.Second)}}
		got, err := l.run()
		require.NoError(t, err)
		r := summarize(time.Second, []answer{{Tally: got}})
		require.InEpsilon(t, 100, r.OpsPerSecond, 0.05)
		require.InEpsilon(t, 10_000, r.InCallP50, 0.05)
		require.InEpsilon(t, 255_000, r.P50, 0.05)
	})
}
