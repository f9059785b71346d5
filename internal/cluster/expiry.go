package cluster

import (
	"slices"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store/clock"
	"example.com/kvstore/vclock"
)

// stripAfter is how long a value stays whole after the slowest clock that is still right has passed its
// deadline. A call that has found the value alive has ended by then.
const stripAfter = 10 * time.Second

// stalledHorizon is the age of the horizon from which values are stripped. A younger one purges them soon
// enough, with the consent of every owner's clock, and leaves nothing that an older version would keep.
const stalledHorizon = time.Minute

// An elapsed is a time that runs on by the monotonic clock, so that no leap of wall clocks moves it. It
// is set forward only to a horizon, which takes every owner's clock. A restart may come with wrong clocks, so
// only in a directory's first start does it begin at the time that most of them agree on.
type elapsed struct{ clock.SharedTime }

func (e *elapsed) now(agreed *clock.SharedTime, horizon time.Time, firstStart bool) time.Time {
	switch {
	case e.At.IsZero() && firstStart:
		e.SharedTime = *agreed
	case e.At.IsZero():
		e.Time, e.At = horizon, run.Now()
	}
	if horizon.After(e.Time.Add(run.Since(e.At))) {
		e.Time, e.At = horizon, run.Now()
	}
	return e.Time.Add(run.Since(e.At))
}

// expiredBefore is the time, in Unix milliseconds, before which deadlines have passed by this node's clock,
// by the time that a majority of the clocks showed last, and by the time that has elapsed (rule:
// deadline-stays). It is 0 until a majority has agreed, and while the horizon keeps up.
//
// It is also 0 while a member is known to run an older version. That would never show a stripped value,
// but would not purge it either.
func (m *members) expiredBefore() int64 {
	v, agreed := m.View(), m.clocks.agreed.Load()
	if agreed == nil {
		return 0
	}
	elapsed := m.elapsed.now(agreed, vclock.StampTime(m.store.Horizons.Lowest()), m.store.Self.Starts <= 1)
	older := func(g gossip.Member) bool {
		return len(g.Meta) > 0 && !meta(g.Meta).has(flagStrips) && v.Ring.Index(g.ID) >= 0
	}
	if m.store.Horizons.Age() < stalledHorizon || slices.ContainsFunc(m.gossip.Members(), older) {
		return 0
	}
	now := min(m.life.Clock().UnixMilli(), agreed.Time.Add(run.Since(agreed.At)).UnixMilli(), elapsed.UnixMilli())
	return now - (stripAfter + 2*m.life.MaxClockOffset).Milliseconds()
}
