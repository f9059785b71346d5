package main

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOverloadSavesItsStepsAndChart(t *testing.T) {
	t.Parallel()
	out := t.TempDir()
	results, err := brief(t, out, "-suite", "overload", "-systems", "kvstore", "-callers", "1", "-time", "100ms")
	require.NoError(t, err)
	var served float64
	for _, step := range overloadSteps {
		// A busy machine may fall behind, so only the upper bound is certain. The generator may round up.
		offered := results[0].Figures.values(step.name, offeredFigure)[0]
		require.LessOrEqual(t, offered, step.factor+1/float64(results[0].Ops)+1e-9)
		served += results[0].Figures.values(step.name, servedFigure)[0]
	}
	require.NotZero(t, served)
	chart, err := os.ReadFile(filepath.Join(out, "test.svg"))
	require.NoError(t, err)
	require.Contains(t, string(chart), ">kvstore, ")
}

func TestOverloadRefusesBeyondMaxCalls(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"kvstore", "resp-any"} {
		results, err := brief(t, t.TempDir(), "-suite", "overload", "-systems", name, "-callers", "12", "-time", "100ms", "-max-calls", "1")
		require.NoError(t, err)
		require.Contains(t, results[0].Setting, "MaxCalls 1,")
		require.Contains(t, results[0].AnError, "MaxCalls", name)
	}
}

func TestOfferedRateIgnoresFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const step = 2 * time.Second
		now := time.Now()
		// The store fails throughout the third step.
		l := load{data: newData(10, 100), store: &badStore{down: now.Add(2 * step), up: now.Add(3 * step)},
			command: command{Callers: 1, Rate: 100, From: now, Time: step}}
		got := l.offer(t.Context())
		for i, s := range overloadSteps {
			require.InDelta(t, 200*s.factor, got[i].Offered, 1, s.name)
		}
		require.InDelta(t, 200, got[1].Attempts.Count(), 2)
		require.LessOrEqual(t, got[2].Attempts.Count(), uint64(1))
		require.InEpsilon(t, putAttempts*400, got[2].Attempts.Errors, 0.1)
		require.Greater(t, got[3].Attempts.Count(), uint64(600), "retries succeed in the next step")
	})
}
