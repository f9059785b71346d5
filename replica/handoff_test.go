package replica_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

func everyone(uint64) bool { return true }

// TestHandoff follows one target through its life.
func TestHandoff(t *testing.T) {
	now := time.Unix(100, 0)
	h := replica.NewHandoff(1000)
	_, _, ok := h.Due(now, everyone)
	require.False(t, ok, "nothing is kept")

	require.True(t, h.Admit(1, 1000))
	require.False(t, h.Admit(1, 1001), "the bound")
	h.Kept(1, 3, 900)
	require.False(t, h.Admit(1, 101))
	require.True(t, h.Admit(2, 1000), "each target has its own bound")

	_, _, ok = h.Due(now, func(uint64) bool { return false })
	require.False(t, ok, "a target that is down")
	target, bytes, ok := h.Due(now, everyone)
	require.True(t, ok)
	require.Equal(t, uint64(1), target)
	require.NotZero(t, bytes)
	_, _, ok = h.Due(now, everyone)
	require.False(t, ok, "one batch at a time")
	_, ok = h.Next()
	require.False(t, ok)

	h.Kept(1, -1, -300)
	h.Answered(now, 1, replica.Credit{Bytes: 500, After: time.Second})
	_, _, ok = h.Due(now.Add(time.Second-1), everyone)
	require.False(t, ok, "the credit is not due")
	_, bytes, ok = h.Due(now.Add(time.Second), everyone)
	require.True(t, ok)
	require.Equal(t, 500, bytes)

	wait := time.Duration(0)
	for range 20 {
		h.Failed(now, 1)
		at, ok := h.Next()
		require.True(t, ok)
		require.GreaterOrEqual(t, at.Sub(now), wait, "failures wait longer")
		require.LessOrEqual(t, at.Sub(now), 5*time.Second)
		wait = at.Sub(now)
		_, _, ok = h.Due(at, everyone)
		require.True(t, ok)
	}
	h.Answered(now, 1, replica.Credit{})
	h.Kept(1, -2, -600)
	require.Empty(t, h.Targets())
	_, ok = h.Next()
	require.False(t, ok)
	h.Marked(1, 1)
	require.Equal(t, []uint64{1}, h.Targets())
}

// TestHandoffMarks: marks go before hints, but leave these their turns where they are hit
// again and again.
func TestHandoffMarks(t *testing.T) {
	now := time.Unix(100, 0)
	h := replica.NewHandoff(1000)
	h.Kept(1, 1, 100)
	h.Marked(1, 1)
	var marks, hints int
	for end := now.Add(10 * time.Second); now.Before(end); now = now.Add(100 * time.Millisecond) {
		_, bytes, ok := h.Due(now, everyone)
		require.True(t, ok)
		if bytes == 0 {
			marks++
		} else {
			hints++
		}
		h.Answered(now, 1, replica.Credit{})
	}
	require.Equal(t, 10, marks)
	require.Equal(t, 90, hints)
	_, bytes, _ := h.Due(now, everyone)
	require.Zero(t, bytes)
	h.Failed(now, 1)
	at, _ := h.Next()
	_, bytes, _ = h.Due(at, everyone)
	require.Zero(t, bytes, "they did not arrive")
	h.Answered(at, 1, replica.Credit{})
	h.Kept(1, -1, -100)
	later, ok := h.Next()
	require.True(t, ok)
	require.Equal(t, time.Second, later.Sub(at))
	_, _, ok = h.Due(later.Add(-1), everyone)
	require.False(t, ok)
}

// TestBucket: over any time a bucket gives no more than its rate and one burst, and
// does not keep anybody waiting longer than that needs.
func TestBucket(t *testing.T) {
	b := replica.NewBucket(1000, 100)
	start := time.Unix(100, 0)
	now := start
	require.Zero(t, b.Take(now, 100))
	taken := int64(100)
	for range 1000 {
		wait := b.Take(now, 70)
		taken += 70
		now = now.Add(wait)
		require.LessOrEqual(t, taken, int64(now.Sub(start)*1000/time.Second)+100+1)
	}
	require.InDelta(t, 70.0, now.Sub(start).Seconds(), 0.2)
	now = now.Add(time.Hour)
	require.Zero(t, b.Take(now, 100), "a long rest fills it")
	require.NotZero(t, b.Take(now, 1), "but not above the burst")
}

// TestThrottle: the rate falls while requests take long, not below a part of it, and is
// back soon after; the order of what happens in one instant makes no difference; what
// stays slow becomes the rule.
func TestThrottle(t *testing.T) {
	const full = 1 << 20
	now := time.Unix(1000, 0)
	a, b := replica.NewThrottle(full, full), replica.NewThrottle(full, full)
	served := func(t *replica.Throttle, took time.Duration) {
		if took > 0 {
			t.Began(now)
			t.Served(now, took)
		}
	}
	run := func(d, took time.Duration) {
		for end := now.Add(d); now.Before(end); now = now.Add(10 * time.Millisecond) {
			served(&a, took)
			require.Equal(t, a.Take(now, 100), b.Take(now, 100))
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

// TestThrottleShare: beside requests that stay slow, background work keeps an eighth of their bytes.
func TestThrottleShare(t *testing.T) {
	const full = 1 << 20
	now := time.Unix(1000, 0)
	r := replica.NewThrottle(full, full)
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

// TestThrottleStandsStill: while requests are under way and none ends, that counts as their
// delay, and what has failed says nothing.
func TestThrottleStandsStill(t *testing.T) {
	const full = 1 << 20
	now := time.Unix(1000, 0)
	r := replica.NewThrottle(full, full)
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

// TestThrottleRefusals: a log that stands still does not look idle since requests beyond its
// buffer are refused at once.
func TestThrottleRefusals(t *testing.T) {
	th := replica.NewThrottle(16<<20, 1<<20)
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

// TestThrottleClockSetBack: a clock that is set back does not hold up the throttle.
func TestThrottleClockSetBack(t *testing.T) {
	th := replica.NewThrottle(16<<20, 1<<20)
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

// TestHandoffMarksKeepCredit: the answer to marks, which has no credit, leaves that for
// hints as it was.
func TestHandoffMarksKeepCredit(t *testing.T) {
	h := replica.NewHandoff(1 << 20)
	alive := func(uint64) bool { return true }
	now := time.Unix(1000, 0)
	h.Kept(1, 10, 10_000)
	_, _, ok := h.Due(now, alive)
	require.True(t, ok)
	h.Answered(now, 1, replica.Credit{Bytes: 1024}) // the target is under strain
	h.Marked(1, 1)
	_, bytes, ok := h.Due(now, alive)
	require.True(t, ok)
	require.Zero(t, bytes) // marks
	h.Answered(now, 1, replica.Credit{})
	_, bytes, ok = h.Due(now, alive)
	require.True(t, ok)
	require.Equal(t, 1024, bytes)
}
