package clock

import (
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/vclock"
)

// A SharedTime is the time that the timestamps of most live members had reached at the instant At. It is
// extrapolated from there. Timestamps follow the wall clock while it is close to the shared time, and otherwise
// follow the shared time (rule: clock-bound):
//
//   - Neither one wrong clock nor correcting it affects timestamps.
//   - When most clocks are set forward, the shared time follows them.
//   - When most clocks are set back, timestamps stay ahead of them. The shared time then runs slightly slower until
//     the clocks have caught up.
//
// TTLs always follow wall clocks.
type SharedTime struct {
	Time time.Time // without a monotonic reading
	At   time.Time // measured with run.Now
}

const (
	// While the cluster-wide time is ahead of the wall clock, it runs slower by 1/slewDivisor so that the wall
	// clock catches up.
	slewDivisor = 8
	// restartSlack is extra clock skew, beyond MaxClockOffset, that is tolerated while the cluster's timestamps run
	// ahead of the wall clock. It is needed after a full cluster restart, when each member can only estimate the
	// cluster-wide time from its own last timestamp.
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

// SetSharedTime sets the cluster-wide time that timestamps follow.
func (c *Clock) SetSharedTime(t time.Time) { c.shared.Store(&SharedTime{t.Round(0), run.Now()}) }

// StampAndSyncState returns this node's current timestamp, and whether it is synchronized with other members. Until it is,
// stamp estimates where the previous run ended. For a new node it is 0, or the value passed to InheritCeiling.
func (c *Clock) StampAndSyncState(isNodeReady bool) (stamp uint64, isSynchronized bool) {
	switch {
	case isNodeReady:
		return c.stamps.Now(), true
	case c.shared.Load() != nil:
		return c.StampFromNow(0), true
	case c.resumed == 0:
		return c.inherited.Load(), false
	}
	return stampAfter(c.resumed, -ceilingAhead-c.oldSlowDiskMargin), false
}

// Time returns the physical time on which timestamps are based.
func (c *Clock) Time() time.Time {
	now := run.Now()
	return c.timeAt(now, c.life.WallTimeAt(now))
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

// timeKnownToPeers returns the current time as other nodes are expected to see it. Unlike timeAt, it never runs
// ahead to this node's last timestamp, which they may not have seen.
func (c *Clock) timeKnownToPeers(now, wall time.Time) time.Time {
	if c.shared.Load() == nil {
		return wall
	}
	return c.timeAt(now, wall)
}

// StampForMessage returns a current timestamp that other nodes will accept. Unlike Now it never returns 0, so the
// receiver of a message can always compute its Age.
func (c *Clock) StampForMessage() uint64 {
	if stamp := c.Now(); stamp != 0 {
		return stamp
	}
	return vclock.NewStamp(c.timeKnownToPeers(run.Now(), c.life.Clock()))
}

// Age returns a lower bound on how long ago another member issued the timestamp.
func (c *Clock) Age(stamp uint64) time.Duration {
	t := laterOf(c.life.Clock(), c.Time().Add(-restartSlack))
	return max(t.Sub(vclock.StampTime(stamp))-c.life.MaxClockOffset, 0)
}

// ExcessSkew returns how far stamp is beyond the latest timestamp that a healthy member could issue. The result is
// not positive for an acceptable timestamp. It allows for other members following a forward clock jump before this
// node does.
func (c *Clock) ExcessSkew(stamp uint64) time.Duration {
	now := run.Now()
	wall := c.life.WallTimeAt(now)
	return c.excessSkewAt(stamp, wall, c.timeAt(now, wall))
}

func (c *Clock) excessSkewAt(stamp uint64, wall, t time.Time) time.Duration {
	d := vclock.StampTime(stamp).Sub(laterOf(t, wall)) - c.life.MaxClockOffset
	if t.Sub(wall) > c.life.MaxClockOffset {
		d -= restartSlack
	}
	return d
}
