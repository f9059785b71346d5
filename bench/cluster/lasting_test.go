package main

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLasting(t *testing.T) {
	long(t)
	results, err := brief(t, t.TempDir(), "-suite", "lasting", "-workloads", "half-rate", "-time", "9s")
	require.NoError(t, err)
	require.Positive(t, results[0].Figures.values("", "until rest, s")[0])
}

func TestLastingCountsLaterWork(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	r := outcome{Ops: 1000}
	r.addDeferredWorkFigures(resourceUsage{At: at(100), CPU: time.Second, Horizon: at(1)}, []resourceUsage{
		{At: at(110), Horizon: at(1), Tables: 5},
		{At: at(150), Horizon: at(105), Tables: 10},
		{At: at(160), Horizon: at(140), Tables: 15, CPU: 5 * time.Second},
	}, resourceUsage{At: at(190), CPU: 6 * time.Second, Read: 9000, Compacted: 2000})
	for name, want := range map[string]float64{"oldest horizon, s": 45, "tables, last third / middle": 1.5, "until rest, s": 30,
		"CPU after / during": 0.25, "all CPU, us/put": 5000, "read besides compaction, B/put": 7} {
		require.Equal(t, []float64{want}, r.Figures.values("", name), name)
	}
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
