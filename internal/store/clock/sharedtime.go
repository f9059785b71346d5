package clock

import (
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/vclock"
)

// A SharedTime is the time that the stamps of most live members had reached at one
// moment. It runs on from there. Stamps follow the wall clock while that is close to the
// shared time, and otherwise the shared time (rule: clock-bound):
//
//   - One wrong clock moves no stamps, nor does putting it right.
//   - When most clocks are put forward, the shared time follows them.
//   - When most clocks are put back, stamps stay ahead of them. The shared time then runs
//     a little slower until the clocks have caught up.
//
// TTLs always follow wall clocks.
type SharedTime struct {
	Time time.Time // without a monotonic reading
	At   time.Time // by run.Now
}

const (
	// A shared time that is ahead of the wall clock loses one part in slewDivisor.
	slewDivisor = 8
	// restartSlack is how much more than MaxClockOffset members may disagree about such a
	// time: after a restart of all of them they know it only from their last stamps.
	restartSlack = 10 * time.Second
)

// Now advances s by the monotonic time that has passed. While s is ahead of
// the wall clock it runs an eighth slower, so that the clock catches up.
func (s SharedTime) Now(wall time.Time) time.Time { return s.advancedBy(run.Since(s.At), wall) }

func (s SharedTime) advancedBy(passed time.Duration, wall time.Time) time.Time {
	t := s.Time.Add(passed)
	if t.After(wall) {
		t = laterOf(wall, t.Add(-passed/slewDivisor))
	}
	return t
}

func laterOf(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

// Share sets the shared time to t.
func (c *Clock) Share(t time.Time) { c.shared.Store(&SharedTime{t.Round(0), run.Now()}) }

// Position is where this node's stamps stand, and whether others share that time. Until
// they do it is where the stamps stood when the node last ended, or for a new node 0 or what it has inherited.
func (c *Clock) Position(ready bool) (stamp uint64, shared bool) {
	switch {
	case ready:
		return c.stamps.Now(), true
	case c.shared.Load() != nil:
		return c.In(0), true
	case c.resumed == 0:
		return c.inherited.Load(), false
	}
	return stampAfter(c.resumed, -ceilingAhead-c.oldSlowLead), false
}

// Time is the time that stamps follow.
func (c *Clock) Time() time.Time {
	now := run.Now()
	return c.timeAt(now, c.life.WallAt(now))
}

func (c *Clock) timeAt(now, wall time.Time) time.Time {
	shared := c.shared.Load()
	switch {
	case !defences.SharedTime:
		return wall
	case shared == nil: // this node is alone, or has not heard from the others yet
		return laterOf(wall, vclock.StampTime(c.Last()))
	}
	if ahead := wall.Sub(shared.Time); ahead >= 0 && ahead <= c.life.MaxClockOffset {
		return wall // the common case
	}
	if t := shared.advancedBy(now.Sub(shared.At), wall); wall.Sub(t).Abs() > c.life.MaxClockOffset {
		return t
	}
	return wall
}

// publicTime is timeAt without the local stamps that other nodes may not know of.
func (c *Clock) publicTime(now, wall time.Time) time.Time {
	if c.shared.Load() == nil {
		return wall
	}
	return c.timeAt(now, wall)
}

// Sent is a stamp of the present moment that the others accept. Unlike Now it is never 0, so that
// the receiver of a message can always tell its Age.
func (c *Clock) Sent() uint64 {
	if stamp := c.Now(); stamp != 0 {
		return stamp
	}
	return vclock.NewStamp(c.publicTime(run.Now(), c.life.Clock()))
}

// Age is how long ago, at least, another member has issued a stamp.
func (c *Clock) Age(stamp uint64) time.Duration {
	t := laterOf(c.life.Clock(), c.Time().Add(-restartSlack))
	return max(t.Sub(vclock.StampTime(stamp))-c.life.MaxClockOffset, 0)
}

// Excess is positive if a stamp is further ahead than a healthy member's can be, and says
// by how much. Others may follow clocks that were put forward before this node does.
func (c *Clock) Excess(stamp uint64) time.Duration {
	now := run.Now()
	wall := c.life.WallAt(now)
	return c.excessSkewAt(stamp, wall, c.timeAt(now, wall))
}

func (c *Clock) excessSkewAt(stamp uint64, wall, t time.Time) time.Duration {
	d := vclock.StampTime(stamp).Sub(laterOf(t, wall)) - c.life.MaxClockOffset
	if t.Sub(wall) > c.life.MaxClockOffset {
		d -= restartSlack
	}
	return d
}
