package main

import (
	"context"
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

// With a rate, the calls that a stall has put off are made afterwards, and count from when they were due.
func TestRunAtRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		l := load{data: newData(10, 100), store: &stallingStore{until: now.Add(time.Second)},
			command: command{Callers: 4, Rate: 100, From: now, Until: now.Add(4 * time.Second)}}
		got, err := l.run()
		require.NoError(t, err)
		require.InDelta(t, 400, got.Count(), 4)
		require.InDelta(t, 600*time.Millisecond, got.Quantile(0.9), float64(60*time.Millisecond))
	})
}

// A stallingStore ends no put before a time.
type stallingStore struct {
	store
	until time.Time
}

func (s *stallingStore) put(context.Context, string, []byte, level) error {
	time.Sleep(time.Until(s.until))
	return nil
}
