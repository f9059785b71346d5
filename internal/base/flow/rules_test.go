package flow

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	ms = time.Millisecond
	kB = 1000
)

// buffer gives each coordinator a share of 400 kB.
var buffer = Buffer{Bytes: 1600 * kB, Coordinators: 3}

// An ownerState changes a reading of a healthy, near owner that stores 1 MB/s.
type ownerState func(*Reading)

func readingOf(states ...ownerState) Reading {
	r := Reading{Rate: 1000 * kB, Fastest: ms, Slowest: ms, SinceOverflow: Never, SinceTimeout: Never, TimedOutAfter: time.Second}
	for _, change := range states {
		change(&r)
	}
	return r
}

func overflowed(ago time.Duration) ownerState { return func(r *Reading) { r.SinceOverflow = ago } }
func timedOut(ago time.Duration) ownerState   { return func(r *Reading) { r.SinceTimeout = ago } }
func stores(rate float64) ownerState          { return func(r *Reading) { r.Rate = rate } }
func syncs(d time.Duration) ownerState        { return func(r *Reading) { r.Fastest = d } }
func peaks(d time.Duration) ownerState        { return func(r *Reading) { r.Slowest = d } }
func owes(cost int64) ownerState              { return func(r *Reading) { r.Unanswered = cost } }

func distant(r *Reading) {
	r.RoundTrip = 200 * ms
	r.Fastest = 200 * ms
	r.Slowest = 210 * ms
}

func TestHasRoom(t *testing.T) {
	const unlimited = math.MaxInt64
	for _, test := range []struct {
		name     string
		owner    Reading
		timeLeft time.Duration
		limit    int64
	}{
		{"no failure", readingOf(), ms, unlimited},
		{"an old failure", readingOf(overflowed(time.Minute), timedOut(time.Minute)), ms, unlimited},
		{"a timeout", readingOf(timedOut(0)), time.Second, 250 * kB},
		{"a timeout, for a patient caller", readingOf(timedOut(0)), 8 * time.Second, unlimited},
		{"an overflow", readingOf(overflowed(0)), 8 * time.Second, 100 * kB},
		{"an earlier overflow", readingOf(overflowed(2 * relaxTime)), 8 * time.Second, 400 * kB},
		{"an earlier overflow, for an impatient caller", readingOf(overflowed(2 * relaxTime)), time.Second, 250 * kB},
		{"no progress", readingOf(timedOut(0), stores(0)), time.Second, minBacklog},
		{"slow syncs", readingOf(timedOut(0), syncs(300*ms)), time.Second, 900 * kB},
		{"distance", readingOf(timedOut(0), distant), time.Second, 400 * kB},
		{"distance and an overflow", readingOf(overflowed(0), distant), 8 * time.Second, 300 * kB},
	} {
		r := test.owner
		r.Unanswered = test.limit - 1
		require.True(t, r.hasRoom(test.timeLeft, buffer), test.name)
		if test.limit != unlimited {
			r.Unanswered = test.limit + 1
			require.False(t, r.hasRoom(test.timeLeft, buffer), test.name)
		}
	}
}

func TestBlamesOverload(t *testing.T) {
	for _, test := range []struct {
		name   string
		owner  Reading
		waited time.Duration
		want   bool
	}{
		{"rising latency", readingOf(peaks(800 * ms)), time.Second, true},
		{"a hung owner or a lost message", readingOf(), time.Second, false},
		{"an impatient caller", readingOf(peaks(20 * ms)), 10 * ms, false},
		{"distance", readingOf(distant), 150 * ms, false},
		{"distance and a queue", readingOf(distant, peaks(900*ms)), time.Second, true},
	} {
		require.Equal(t, test.want, test.owner.blamesOverload(test.waited), test.name)
	}
}

func TestHasCaughtUp(t *testing.T) {
	for _, test := range []struct {
		name                 string
		sinceTrouble, queued time.Duration
		want                 bool
	}{
		{"a stall that has passed", 500 * ms, ms, true},
		{"a gap between refusals", 499 * ms, ms, false},
		{"a queue just below the limit", time.Second, 50 * ms, false},
	} {
		require.Equal(t, test.want, hasCaughtUp(test.sinceTrouble, test.queued), test.name)
	}
}

func TestOnlyAStandingQueueIsNoBurst(t *testing.T) {
	for _, test := range []struct {
		name    string
		fullAt  []time.Duration
		isBurst bool
	}{
		{"one moment", []time.Duration{ms, ms, ms}, true},
		{"a short burst", []time.Duration{ms, 20 * ms, 50 * ms}, true},
		{"a standing queue", []time.Duration{ms, 20 * ms, 51 * ms}, false},
		{"few callers", []time.Duration{ms, 101 * ms}, false},
		{"repeated bursts", []time.Duration{ms, 102 * ms, 203 * ms}, true},
	} {
		var s streak
		for _, now := range test.fullAt {
			s = s.extend(now)
		}
		require.Equal(t, test.isBurst, s.mayBeBurst(), test.name)
	}
}

func TestBulkWindow(t *testing.T) {
	for _, test := range []struct {
		name                string
		owner               Reading
		ownFraction, window float64
	}{
		{"a load that begins", readingOf(stores(0)), 0, 400 * kB},
		{"one of two loaders", readingOf(), 0.5, 680 * kB},
		{"the only loader", readingOf(), 1, 1360 * kB},
		{"an overflow", readingOf(overflowed(0)), 1, 400 * kB},
		{"an earlier overflow", readingOf(overflowed(relaxTime)), 1, 800 * kB},
		{"distant and slow", readingOf(distant, peaks(time.Second)), 0, 600 * kB},
	} {
		require.InDelta(t, test.window, test.owner.bulkWindow(buffer, test.ownFraction), 1, test.name)
	}
	require.True(t, math.IsInf(readingOf(distant, stores(0)).bulkWindow(buffer, 0), 1), "distance alone sets no limit")
}

func TestDelaysCallers(t *testing.T) {
	for _, test := range []struct {
		name  string
		owner Reading
		want  bool
	}{
		{"a long queue", readingOf(owes(101*kB), peaks(101*ms)), true},
		{"a queue that has become short", readingOf(owes(99*kB), peaks(time.Second)), false},
		{"a load that begins", readingOf(owes(1000*kB), stores(0)), false},
		{"slow syncs", readingOf(owes(250*kB), syncs(100*ms), peaks(250*ms)), false},
		{"distance", readingOf(owes(1000*kB), distant), false},
	} {
		require.Equal(t, test.want, test.owner.delaysCallers(), test.name)
	}
}

func TestBulkWaitIsOver(t *testing.T) {
	for _, test := range []struct {
		name      string
		latencies []time.Duration
		after     time.Duration
	}{
		{"hung owners", nil, 500 * ms},
		{"one slow owner", []time.Duration{10 * ms}, 500 * ms},
		{"a busy quorum", []time.Duration{10 * ms, 10 * ms}, 750 * ms},
		{"a slow quorum", []time.Duration{time.Second, 200 * ms}, 600 * ms},
		{"a very slow quorum", []time.Duration{time.Second, time.Second}, 500 * ms},
	} {
		w := bulkWait{owners: 3, latencies: test.latencies}
		require.False(t, w.isOver(test.after-ms, time.Second), test.name)
		require.True(t, w.isOver(test.after, time.Second), test.name)
	}
}

func TestKeepsHalfPace(t *testing.T) {
	require.True(t, keepsHalfPace(100, 70))
	require.False(t, keepsHalfPace(100, 40))
}

func TestNextHeldTime(t *testing.T) {
	for _, test := range []struct {
		name          string
		elapsed, want time.Duration
		isHolding     bool
		ownFraction   float64
	}{
		{"holding", 100 * ms, 1100 * ms, true, 1},
		{"holding for long", time.Minute, maxHeldTime, true, 1},
		{"working alone", 10 * ms, 970 * ms, false, 1},
		{"working beside another loader", 10 * ms, 940 * ms, false, 0.5},
		{"a load that begins", 10 * ms, 700 * ms, false, 0},
		{"idle", time.Minute, 0, false, 1},
	} {
		require.Equal(t, test.want, nextHeldTime(time.Second, test.elapsed, test.isHolding, test.ownFraction), test.name)
	}
}

func TestIsHungAmong(t *testing.T) {
	quick := progress{slowest: 10 * ms}
	silent := progress{silence: maxHeldTime}
	for _, test := range []struct {
		name string
		// The first owner is the one in question.
		owners []progress
		want   bool
	}{
		{"one of three", []progress{silent, quick, quick}, true},
		{"one of two", []progress{silent, quick}, true},
		{"a short stall", []progress{{silence: time.Second}, quick, quick}, false},
		{"the only owner", []progress{silent}, false},
		{"most owners", []progress{silent, silent, quick}, false},
		{"large batches", []progress{silent, {slowest: time.Second}, {slowest: time.Second}}, false},
	} {
		require.Equal(t, test.want, test.owners[0].isHungAmong(test.owners), test.name)
	}
}

func TestBacklogFor(t *testing.T) {
	for _, test := range []struct {
		name                           string
		cost, writes, unanswered, want int64
	}{
		{"equal writes", 8 * kB, 10, 80 * kB, 80 * kB},
		{"a large write among small ones", 1000 * kB, 10, 80 * kB, 80 * kB},
		{"a small write among large ones", kB, 2, 2000 * kB, 8 * kB},
		{"many small writes beside a large one", kB, 100, 1100 * kB, 400 * kB},
		{"a small write that would time out", kB, 4, 4000 * kB, 4000 * kB},
	} {
		require.Equal(t, test.want, readingOf(owes(test.unanswered)).backlogFor(test.cost, test.writes, 3*time.Second), test.name)
	}
}

func TestQueueLimitBesideStandbys(t *testing.T) {
	shared := Buffer{Bytes: buffer.Bytes, Coordinators: 30, Standbys: 27}
	for _, test := range []struct {
		name string
		sync time.Duration
		want float64
	}{
		{"a queue gets only its own share", ms, 10 * kB},
		{"writes that only await their sync get more", 20 * ms, 60 * kB},
		{"but no more than without standbys", time.Second, 100 * kB},
	} {
		require.InDelta(t, test.want, readingOf(overflowed(0), syncs(test.sync)).queueLimit(shared), 1, test.name)
	}
}
