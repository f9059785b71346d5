package throttle

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Began records the start of a client request. It must be followed by a call of Served or Failed.
func (t *walRateLimiter) Began(requestStart time.Time) {
	t.adjustRate(requestStart)
	if t.inFlight == 0 {
		t.lastProgressAt = requestStart
	}
	t.inFlight++
}

// Served records that a request succeeded, and its latency.
func (t *walRateLimiter) Served(now time.Time, latency time.Duration) {
	t.Failed(now)
	t.lastProgressAt = now
	t.window.sum += latency
	t.window.n++
}

// Failed records that a client request has failed. Its latency is left out of the mean.
func (t *walRateLimiter) Failed(now time.Time) {
	t.adjustRate(now)
	t.inFlight--
}

// TestWALRateLimiter: the rate falls while requests take long, not below a part of it, and is
// back soon after; the order of what happens in one instant makes no difference; what
// stays slow becomes the rule.
func TestWALRateLimiter(t *testing.T) {
	const full = 1 << 20
	now := time.Unix(1000, 0)
	a, b := newWALRateLimiter(full), newWALRateLimiter(full)
	served := func(t *walRateLimiter, took time.Duration) {
		if took > 0 {
			t.Began(now)
			t.Served(now, took)
		}
	}
	run := func(d, took time.Duration) {
		for end := now.Add(d); now.Before(end); now = now.Add(10 * time.Millisecond) {
			served(&a, took)
			require.Equal(t, a.Rate(now), b.Rate(now))
			served(&b, took)
		}
	}
	require.False(t, a.Busy(now))
	run(time.Second, 2*time.Millisecond)
	require.EqualValues(t, full, a.Rate(now))
	require.True(t, a.Busy(now.Add(time.Second)))
	require.False(t, b.Busy(now.Add(3*time.Second)))
	run(time.Second, 4*time.Millisecond) // not twice as long and a millisecond more
	require.EqualValues(t, full, a.Rate(now))
	run(210*time.Millisecond, 20*time.Millisecond)
	require.LessOrEqual(t, a.Rate(now), int64(full/2))
	run(2*time.Second, 20*time.Millisecond)
	require.EqualValues(t, full/256, a.Rate(now))
	require.Equal(t, 20*time.Millisecond, a.Delay(now))
	run(300*time.Millisecond, 2*time.Millisecond)
	require.LessOrEqual(t, a.Rate(now), int64(full/16), "a slow disk is not filled at once")
	require.Equal(t, 2*time.Millisecond, a.Delay(now))
	run(2*time.Second, 2*time.Millisecond)
	require.EqualValues(t, full, a.Rate(now))
	run(time.Second, 20*time.Millisecond)
	require.Less(t, a.Rate(now), int64(full/8))
	run(time.Second, 0)
	require.Less(t, a.Rate(now), int64(full/8), "perhaps they are just few")
	run(2*time.Second, 0)
	require.EqualValues(t, full, a.Rate(now), "nobody is disturbed")
	require.Zero(t, a.Delay(now))
	run(3*time.Minute, 10*time.Millisecond)
	require.EqualValues(t, full, a.Rate(now), "the disk is what it is")
}

// TestWALRateLimiterShare: beside requests that stay slow, background work keeps an eighth of their bytes.
func TestWALRateLimiterShare(t *testing.T) {
	const full = 1 << 20
	now := time.Unix(1000, 0)
	r := newWALRateLimiter(full)
	rateBeside := func(bytesPerSecond int64) int64 {
		for range 200 {
			r.Began(now)
			r.Served(now, 20*time.Millisecond)
			r.Wrote(bytesPerSecond / 100)
			now = now.Add(10 * time.Millisecond)
		}
		return r.Rate(now)
	}
	require.EqualValues(t, 100_000, rateBeside(800_000))
	require.EqualValues(t, full/256, rateBeside(8000))
	require.EqualValues(t, full, rateBeside(100*full))
}

// TestWALRateLimiterStandsStill: while requests are under way and none ends, that counts as their
// delay, and what has failed says nothing.
func TestWALRateLimiterStandsStill(t *testing.T) {
	const full = 1 << 20
	now := time.Unix(1000, 0)
	r := newWALRateLimiter(full)
	for range 50 {
		r.Began(now)
		now = now.Add(2 * time.Millisecond)
		r.Served(now, 2*time.Millisecond)
	}
	r.Began(now)
	r.Began(now)
	for waited := time.Duration(0); waited < 10*time.Second; waited += 100 * time.Millisecond {
		require.InDelta(t, waited, r.Delay(now), float64(100*time.Millisecond))
		require.True(t, r.Busy(now))
		now = now.Add(100 * time.Millisecond)
	}
	require.EqualValues(t, full/256, r.Rate(now))
	now = now.Add(10 * time.Second) // nobody asks meanwhile
	require.InDelta(t, 20*time.Second, r.Delay(now), float64(100*time.Millisecond))
	r.Failed(now)
	r.Served(now, 20*time.Second)
	now = now.Add(100 * time.Millisecond)
	require.Equal(t, 20*time.Second, r.Delay(now))
	now = now.Add(2 * time.Second)
	require.Zero(t, r.Delay(now))
	require.EqualValues(t, full, r.Rate(now))
	require.False(t, r.Busy(now))
}

// TestWALRateLimiterRefusals: a log that stands still does not look idle since requests beyond its
// buffer are refused at once.
func TestWALRateLimiterRefusals(t *testing.T) {
	th := newWALRateLimiter(16 << 20)
	now := time.Unix(100_000, 0)
	for range 8192 { // they wait for the log
		th.Began(now)
	}
	for range 5000 { // clients try again for 5 s
		now = now.Add(time.Millisecond)
		th.Began(now)
		th.Failed(now)
	}
	require.Greater(t, th.Delay(now), 4*time.Second)
	require.Less(t, th.Rate(now), int64(1<<20))
	require.True(t, th.Busy(now))
}

// TestWALRateLimiterClockSetBack: a clock that is set back does not hold up the throttle.
func TestWALRateLimiterClockSetBack(t *testing.T) {
	th := newWALRateLimiter(16 << 20)
	now := time.Unix(100_000, 0)
	for range 20 { // 2 s under strain
		th.Began(now)
		now = now.Add(100 * time.Millisecond)
		th.Served(now, 5*time.Second)
	}
	now = now.Add(-time.Hour)
	for range 600 { // a calm minute
		now = now.Add(100 * time.Millisecond)
		th.Began(now)
		th.Served(now, time.Millisecond)
	}
	require.Equal(t, int64(16<<20), th.Rate(now))
	require.Less(t, th.Delay(now), 100*time.Millisecond)
}
