package flow

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	ms  = time.Millisecond
	kB  = 1000
	now = time.Minute
)

var unlimited = math.Inf(1)

func TestWhichFailureSetsALimit(t *testing.T) {
	timeout := Failure{Cost: kB, Waited: time.Second}
	shared := Failure{Cost: kB, Waited: time.Second, IsShared: true}
	overflow := Failure{Cost: kB, Waited: Forever}
	failing := history{storedCost: 50 * kB, failedCost: 50 * kB, failures: 50, failingSince: now - 300*ms, failedAt: now - ms}
	for name, test := range map[string]struct {
		change   func(h *history)
		failure  Failure
		storedAt time.Duration
		want     bool
	}{
		"most time out":             {nil, timeout, now - ms, true},
		"most overflow":             {nil, overflow, now - ms, true},
		"most succeed":              {func(h *history) { h.storedCost = 52 * kB }, timeout, now - ms, false},
		"one large batch":           {func(h *history) { h.failures = 0 }, timeout, now - ms, false},
		"one burst":                 {func(h *history) { h.failingSince = now - 10*ms }, overflow, now - ms, false},
		"the next burst":            {func(h *history) { h.failedAt = now - 300*ms }, overflow, now - ms, false},
		"stored until it was late":  {nil, timeout, now - 700*ms, true},
		"lost before a later write": {func(h *history) { h.storedSentAt = now - 400*ms }, timeout, now - ms, false},
		"queued behind the others":  {func(h *history) { h.storedSentAt = now - 900*ms }, timeout, now - ms, true},
		"hung or cut off":           {nil, timeout, now - 1300*ms, false},
		"never heard of":            {nil, timeout, 0, false},
		"own replica is behind too": {nil, shared, now - 1300*ms, true},
		"silent after an overflow":  {func(h *history) { h.overflowedAt = now - 100*ms }, timeout, 0, true},
	} {
		h := failing
		if test.change != nil {
			test.change(&h)
		}
		require.Equal(t, test.want, h.afterFailure(now, test.failure, test.storedAt, 0).isLimited(now), name)
	}
}

func TestEndedLimitForgetsItsPatientCallers(t *testing.T) {
	h := history{failures: 50, failingSince: now - time.Second, failedAt: now - ms, longestWait: Forever}
	hasty := Failure{Cost: kB, Waited: 100 * ms}
	h.limitedAt = now - ms
	require.Equal(t, Forever, h.afterFailure(now, hasty, now, 0).longestWait)
	h.limitedAt = now - CalmTime
	require.Equal(t, 100*ms, h.afterFailure(now, hasty, now, 0).longestWait)
}

func TestLimit(t *testing.T) {
	// The owner stores 1,000 kB a second.
	limited := history{storedCost: 750 * kB, storingTime: 750 * ms, limitedAt: now - ms, longestWait: time.Second}
	overflowed := func(ago time.Duration, backlog int64) func(*history) {
		return func(h *history) {
			h.longestWait = Forever
			h.overflowedAt = now - ago
			h.overflowBacklog = backlog
		}
	}
	reached := func(limitedAgo time.Duration) func(*history) {
		return func(h *history) {
			h.limitedAt = now - limitedAgo
			h.reachedAt = now - ms
		}
	}
	slowSyncs := func(storedSentAgo time.Duration) func(*history) {
		return func(h *history) {
			h.fastest = 100 * ms
			h.failedAt = now - 500*ms
			h.storedSentAt = now - storedSentAgo
		}
	}
	for name, test := range map[string]struct {
		change   func(h *history)
		timeLeft time.Duration
		want     float64
	}{
		"nothing has failed":     {func(h *history) { h.limitedAt = 0 }, time.Second, unlimited},
		"a quarter of the time":  {nil, time.Second, 250 * kB},
		"twice as patient":       {nil, 2 * time.Second, 500 * kB},
		"much more patient":      {nil, 3 * time.Second, unlimited},
		"slow syncs":             {slowSyncs(200 * ms), time.Second, 650 * kB},
		"not yet recovered":      {slowSyncs(600 * ms), time.Second, 250 * kB},
		"no rate":                {func(h *history) { h.storedCost = 0 }, time.Second, minBacklog},
		"calm":                   {func(h *history) { h.limitedAt = now - CalmTime }, time.Second, unlimited},
		"still reached":          {reached(10 * time.Second), time.Second, 250 * kB},
		"only reached, for long": {reached(maxLimitTime), time.Second, unlimited},
		"overflow":               {overflowed(0, 2400*kB), 10 * time.Second, 200 * kB},
		"earlier overflow":       {overflowed(relaxTime, 2400*kB), 10 * time.Second, 400 * kB},
		"overflow by others":     {overflowed(0, kB), 10 * time.Second, minBacklog},
	} {
		h := limited
		if test.change != nil {
			test.change(&h)
		}
		require.InDelta(t, 1/test.want, 1/h.limit(now, test.timeLeft), 1e-12, name)
	}
}

func TestBulkLimit(t *testing.T) {
	h := history{storedCost: 750 * kB, storingTime: 750 * ms, limitedAt: now - ms, failedAt: now - 500*ms, longestWait: time.Second}
	for storedSentAgo, want := range map[time.Duration]float64{200 * ms: 250 * kB, 600 * ms: 125 * kB} {
		h.storedSentAt = now - storedSentAgo
		require.InDelta(t, want, h.bulkLimit(now, time.Second), 1, storedSentAgo)
	}
}

func TestOverflowRemembersTheHighestBacklogOfItsSeries(t *testing.T) {
	h := history{}.afterOverflow(now, 900*kB)
	require.EqualValues(t, 900*kB, h.afterOverflow(now+ms, kB).overflowBacklog)
	require.EqualValues(t, kB, h.afterOverflow(now+CalmTime, kB).overflowBacklog)
}

func TestBacklogFor(t *testing.T) {
	require.EqualValues(t, 80*kB, backlogFor(8*kB, 80*kB, 10), "writes of one size")
	require.EqualValues(t, 8*kB, backlogFor(kB, 2000*kB, 2), "a small write beside large ones")
	require.EqualValues(t, 2*kB, backlogFor(1000*kB, 2*kB, 2), "a large write beside small ones")
}

func TestWindow(t *testing.T) {
	buffer := Buffer{Bytes: 1000 * kB, Coordinators: 5}
	for name, test := range map[string]struct{ own, foreign, want float64 }{
		"at first":       {0, 0, 170 * kB},
		"the only load":  {1e9, 0, 850 * kB},
		"one of two":     {1e9, 1e9, 425 * kB},
		"beside a large": {kB, 1e9, 170 * kB},
	} {
		require.InDelta(t, test.want, buffer.window(test.own, test.foreign), 1, name)
	}
}

func TestIsHurriedBurst(t *testing.T) {
	for name, test := range map[string]struct {
		loadTime, timeout, otherFastest time.Duration
		want                            bool
	}{
		"a hurried burst": {100 * ms, time.Second, 150 * ms, true},
		"a patient burst": {100 * ms, 2 * time.Second, 150 * ms, false},
		"a hurried load":  {time.Second, time.Second, 150 * ms, false},
		"quick syncs":     {100 * ms, time.Second, 5 * ms, false},
		"no other writes": {100 * ms, time.Second, 0, false},
	} {
		require.Equal(t, test.want, isHurriedBurst(test.loadTime, test.timeout, test.otherFastest), name)
	}
}

func TestWindowBeside(t *testing.T) {
	for name, test := range map[string]struct {
		otherCost int64
		want      float64
	}{
		"no other writes": {0, 800},
		"a few":           {300, 500},
		"many":            {700, 400},
	} {
		require.Equal(t, test.want, windowBeside(800, test.otherCost), name)
	}
}

func TestLimitBeside(t *testing.T) {
	buffer := Buffer{Bytes: 20_000 * kB, Coordinators: 5}
	for name, test := range map[string]struct {
		limit     float64
		otherCost int64
		want      float64
	}{
		"few other writes":        {64 * kB, 3000 * kB, 64 * kB},
		"more than the share":     {64 * kB, 4000 * kB, 3400 * kB},
		"a limit above the share": {5000 * kB, 4000 * kB, 5000 * kB},
	} {
		require.InDelta(t, test.want, buffer.limitBeside(test.limit, test.otherCost), 1, name)
	}
}

func TestSharedWindow(t *testing.T) {
	buffer := Buffer{Bytes: 20_000 * kB, Coordinators: 5}
	for name, test := range map[string]struct{ ownFraction, inTransit, want float64 }{
		"a slow volume":       {1, 1000 * kB, maxFill * sharedBufferBytes},
		"one of two loads":    {0.5, 0, maxFill * sharedBufferBytes / 2},
		"beside a large load": {0.01, 0, maxFill * sharedBufferBytes / 5},
		"slow syncs":          {1, 8000 * kB, 8000 * kB},
	} {
		require.InDelta(t, test.want, buffer.sharedWindow(test.ownFraction, test.inTransit), 1, name)
	}
}

func TestStartWindow(t *testing.T) {
	for coordinators, want := range map[int]float64{1: 15_000 * kB, 5: 3000 * kB} {
		buffer := Buffer{Bytes: 20_000 * kB, Coordinators: coordinators}
		require.InDelta(t, want, buffer.startWindow(), 1, "%d coordinators", coordinators)
	}
}

func TestIsCrowdedOut(t *testing.T) {
	for name, test := range map[string]struct {
		waited      time.Duration
		backlog     int64
		ownFraction float64
		want        bool
	}{
		"behind a load":         {time.Second, 2000 * kB, 1, true},
		"at a full buffer":      {Forever, 2000 * kB, 1, true},
		"a short timeout":       {100 * ms, 2000 * kB, 1, true},
		"an impatient caller":   {50 * ms, 2000 * kB, 1, false},
		"beside a few batches":  {time.Second, 1000 * kB, 1, false},
		"behind one of three":   {time.Second, 800 * kB, 0.33, true},
		"behind another's load": {time.Second, 100 * kB, 0.01, false},
	} {
		require.Equal(t, test.want, isCrowdedOut(test.waited, test.backlog, test.ownFraction), name)
	}
}

func TestLengthOfACrowding(t *testing.T) {
	const now = time.Hour
	for name, test := range map[string]struct {
		before crowding
		want   time.Duration
	}{
		"the first failure":      {crowding{}, time.Second},
		"a long stall":           {crowding{now - 500*ms, time.Second}, time.Second},
		"soon after its end":     {crowding{now - 5*time.Second, time.Second}, 12 * time.Second},
		"again after its end":    {crowding{now - 20*time.Second, 12 * time.Second}, maxCrowdedTime},
		"a lasting load":         {crowding{now - maxCrowdedTime, maxCrowdedTime}, maxCrowdedTime},
		"a stall, minutes later": {crowding{now - 3*time.Minute, maxCrowdedTime}, time.Second},
	} {
		require.Equal(t, crowding{now, test.want}, test.before.afterFailure(now), name)
	}
}

func TestCostInTransit(t *testing.T) {
	for name, test := range map[string]struct {
		fastest, otherFastest, loadTime time.Duration
		isCrowding                      bool
		want                            float64
	}{
		"fast syncs":         {0, 0, 0, false, 2e6},
		"slow syncs":         {50 * ms, 60 * ms, time.Hour, false, 5e6},
		"no other writes":    {200 * ms, 0, time.Hour, true, 14e6},
		"a burst":            {200 * ms, 50 * ms, time.Second, false, 14e6},
		"a lasting load":     {200 * ms, 50 * ms, time.Minute, false, 5e6},
		"others have failed": {200 * ms, 50 * ms, time.Second, true, 5e6},
	} {
		h := history{storedCost: 20e6 * averagingTime.Seconds(), storingTime: averagingTime, fastest: test.fastest}
		require.InDelta(t, test.want, h.costInTransit(test.loadTime, test.otherFastest, test.isCrowding), 1, name)
	}
}

func TestCostOnTheWire(t *testing.T) {
	h := history{storedCost: 20e6 * averagingTime.Seconds(), storingTime: averagingTime}
	require.Zero(t, h.costOnTheWire(0))
	require.InDelta(t, 3e6, h.costOnTheWire(100*ms), 1)
}

func TestStoringTime(t *testing.T) {
	for name, test := range map[string]struct {
		before, elapsed, took, want time.Duration
	}{
		"first write":        {0, time.Hour, 200 * ms, 200 * ms},
		"fast first write":   {0, time.Hour, ms, decayInterval},
		"after a pause":      {averagingTime, time.Hour, 200 * ms, 200 * ms},
		"overlapping writes": {0, 60 * ms, 200 * ms, 60 * ms},
		"steady load":        {averagingTime, decayInterval, ms, averagingTime},
		"after a stall":      {averagingTime, 10 * time.Second, 10 * time.Second, averagingTime},
	} {
		h := history{storingTime: test.before}.afterDecay(test.elapsed, test.took)
		require.Equal(t, test.want, h.storingTime, name)
	}
}

func TestIsDistant(t *testing.T) {
	for name, test := range map[string]struct {
		roundTrip, timeout time.Duration
		want               bool
	}{
		"nearby":            {2 * ms, 20 * ms, false},
		"distant, hurried":  {60 * ms, time.Second, true},
		"distant, patient":  {60 * ms, 10 * time.Second, false},
		"across continents": {350 * ms, 10 * time.Second, true},
	} {
		require.Equal(t, test.want, isDistant(test.roundTrip, test.timeout), name)
	}
}

func TestFindObstacles(t *testing.T) {
	free := ownerState{}
	full := ownerState{isFull: true}
	distantFree := ownerState{isDistant: true}
	distantFull := ownerState{isDistant: true, isFull: true}
	distantClosed := ownerState{isDistant: true, isClosed: true}
	for name, test := range map[string]struct {
		owners []ownerState
		want   []int
	}{
		"all have space":             {[]ownerState{free, free, free}, nil},
		"one is full":                {[]ownerState{free, full, free}, []int{1}},
		"writes are on their way":    {[]ownerState{free, distantFull, distantFull}, nil},
		"no owner is nearby":         {[]ownerState{distantFull, distantFull}, nil},
		"one of two nearby is full":  {[]ownerState{full, free, distantFull}, []int{0}},
		"the nearby one is sick":     {[]ownerState{full, distantFree, distantFree}, []int{0}},
		"all are saturated":          {[]ownerState{full, distantFull, distantFull}, []int{0, 1, 2}},
		"a distant one has failures": {[]ownerState{free, distantClosed, distantFull}, []int{1}},
	} {
		require.Equal(t, test.want, findObstacles(test.owners), name)
	}
}

func TestIsNearlyAsFull(t *testing.T) {
	for backlog, want := range map[int64]bool{0: false, 200: false, 201: true, 800: true, 900: true} {
		require.Equal(t, want, isNearlyAsFull(backlog, 800), backlog)
	}
}
