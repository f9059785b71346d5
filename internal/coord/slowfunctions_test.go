package coord

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// These tests spell out each threshold, so that changing a constant fails them.

func TestThresholdsOfSlowFunctions(t *testing.T) {
	const ms = time.Millisecond
	type functionRun struct {
		took                                   time.Duration
		writes, isLate, timedOut, blockedQueue bool
	}
	type runs = []functionRun
	write := functionRun{took: time.Second, writes: true}
	failure := functionRun{took: time.Second}
	timeout := functionRun{took: time.Second, timedOut: true}
	timeoutInTurn := functionRun{took: time.Second, timedOut: true, blockedQueue: true}
	for name, test := range map[string]struct {
		runs      runs
		roundTrip time.Duration
		// After this many functions have overlapped, the next may block the queue for hangTimeout.
		overlaps    int
		hangTimeout time.Duration
	}{
		"no run":                     {nil, 0, 0, 100 * ms},
		"below half a lease":         {runs{{took: 49 * ms, writes: true}}, 0, 0, 100 * ms},
		"above half a lease":         {runs{{took: 51 * ms, writes: true}}, 0, 0, 102 * ms},
		"below the longest lease":    {runs{{took: 1999 * ms, writes: true}}, 0, 0, 3998 * ms},
		"above the longest lease":    {runs{{took: 2001 * ms, writes: true}}, 0, 0, 4000 * ms},
		"the estimate halves":        {runs{write, {took: 499 * ms}}, 0, 0, 1000 * ms},
		"the estimate follows":       {runs{write, {took: 501 * ms}}, 0, 0, 1002 * ms},
		"a quick failure":            {runs{{took: 99 * ms}}, 0, 0, 198 * ms},
		"a slow failure":             {runs{{took: 100 * ms}}, 0, 1, 200 * ms},
		"a late failure":             {runs{{took: 100 * ms, isLate: true}}, 0, 0, 200 * ms},
		"a second ballot pays":       {runs{failure}, 900 * ms, 1, 2000 * ms},
		"a second ballot is too far": {runs{failure}, 901 * ms, 0, 2000 * ms},
		"five failures":              {slices.Repeat(runs{failure}, 5), 0, 15, 2000 * ms},
		"six failures":               {slices.Repeat(runs{failure}, 6), 0, 16, 2000 * ms},
		"overlapping timeouts":       {slices.Repeat(runs{timeout}, 6), 0, 0, 2000 * ms},
		"one timeout in turn":        {runs{timeout, timeoutInTurn}, 0, 0, 2000 * ms},
		"two timeouts in turn":       {runs{timeoutInTurn, timeoutInTurn}, 0, 16, 2000 * ms},
		"a timeout between them":     {runs{timeoutInTurn, timeout, timeoutInTurn}, 0, 0, 2000 * ms},
		"a write after a failure":    {runs{failure, write}, 0, 0, 2000 * ms},
		"a write and two failures":   {runs{write, failure, failure}, 0, 0, 2000 * ms},
		"a write and three failures": {runs{write, failure, failure, failure}, 0, 16, 2000 * ms},
		"a quick third failure":      {runs{write, failure, failure, {took: 99 * ms}}, 0, 0, 1000 * ms},
	} {
		var estimate updateFuncTimeEstimate
		estimate.roundTripNanos.Store(int64(test.roundTrip))
		for _, r := range test.runs {
			estimate.observe(r.took, r.writes)
			if !r.isLate {
				estimate.earnOverlaps(r.timedOut, r.blockedQueue)
			}
		}
		for range test.overlaps {
			require.True(t, estimate.shouldOverlap(), name)
			require.Equal(t, 100*ms, estimate.hangTimeout(), name)
			estimate.overlapsLeft.Add(-1)
		}
		require.False(t, estimate.shouldOverlap(), name)
		require.Equal(t, test.hangTimeout, estimate.hangTimeout(), name)
	}
}

func TestThresholdsForEndingAFunctionsTurn(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		overlapsLeft          int32
		lease, timeLeft, want time.Duration
	}{
		"overlapping":       {1, 100 * ms, time.Minute, 26 * ms},
		"a rerun":           {1, 101 * ms, time.Minute, 101 * ms},
		"no overlap left":   {0, 100 * ms, time.Minute, 2000 * ms},
		"time for a run":    {0, 100 * ms, 1000 * ms, 1000 * ms},
		"no time for a run": {0, 100 * ms, 999 * ms, 100 * ms},
	} {
		var q strongCallQueue
		q.runTime.observe(time.Second, false)
		q.runTime.overlapsLeft.Store(test.overlapsLeft)
		c := strongCall{runsFunction: true, lease: test.lease}
		require.Equal(t, test.want, c.lengthOfTurn(&q, test.timeLeft), name)
	}
}

func TestThresholdsForReorderingUpdates(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		took, firstHas, secondHas, secondLease time.Duration
		hasRejoined, hasSentWrite, swapped     bool
	}{
		"quick functions":     {took: 5*ms - 1, secondHas: time.Hour},
		"slow functions":      {took: 5 * ms, secondHas: time.Hour, swapped: true},
		"a call has rejoined": {secondHas: time.Hour, hasRejoined: true, swapped: true},
		"a write is retried":  {took: 5 * ms, secondHas: time.Hour, hasSentWrite: true},
		"enough time":         {took: 5 * ms, firstHas: 30 * ms, secondHas: time.Hour},
		"too little time":     {took: 5 * ms, firstHas: 30*ms - 1, secondHas: time.Hour, swapped: true},
		"both lack time":      {took: 5 * ms, firstHas: 10 * ms, secondHas: 11 * ms, swapped: true},
		"a quick result":      {took: 5 * ms, firstHas: time.Hour, secondLease: 100 * ms},
		"a slow result":       {took: 5 * ms, firstHas: time.Hour, secondLease: 101 * ms, swapped: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			first := &strongCall{runsFunction: true, deadline: time.Now().Add(test.firstHas)}
			second := &strongCall{runsFunction: true, deadline: time.Now().Add(test.secondHas), lease: test.secondLease}
			if test.hasSentWrite {
				first.proposal.MarkWriteSent(1)
			}
			q := strongCallQueue{calls: []*strongCall{first, second}, hasRejoined: test.hasRejoined, lastPrepare: 10 * ms}
			q.runTime.observe(test.took, true)
			q.reorderSlowUpdatesLocked()
			require.Equal(t, test.swapped, q.calls[0] == second, name)
		})
	}
}
