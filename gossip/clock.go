package gossip

import "time"

// A runningClock converts the caller's times into a monotonic time that advances only while this node runs. A
// backward jump counts as no time. An event that arrives long after the time returned by Next means that the
// process was starved or stopped, or that the clock jumped. Replies may then be waiting unread, so the lost time
// must not count towards timeouts.
type runningClock struct {
	// last is the time of the last event, by the caller's clock.
	last time.Time
	// elapsed is how long this node has been running.
	elapsed time.Duration
	started bool
}

// advance moves the clock to now, but not beyond limit. It reports whether time was discarded because of the limit.
func (c *runningClock) advance(now time.Time, limit time.Duration) (lost bool) {
	if !c.started {
		c.last = now
		c.started = true
		return false
	}
	step := now.Sub(c.last)
	c.last = now
	if step <= 0 {
		return false
	}
	c.elapsed += step
	if c.elapsed > limit {
		c.elapsed = limit
		return true
	}
	return false
}

// maxHealth is the highest (worst) health score. Timeouts grow by a factor of at most 1 + maxHealth.
const maxHealth = 3

// localHealth is Lifeguard's local health multiplier (Dadgar et al. 2017, section IV.A): a node that may itself be
// unhealthy gives the others more time. The score rises when the process stalls, when a probe gets no reply from
// the target or from any relaying member, and when this node is suspected. It falls with every answered probe.
type localHealth struct {
	score int
	// lostTime is set if the process has stalled or the clock has jumped since the last gossip round.
	lostTime bool
	// disabled turns off the scaling of timeouts and the detection of stalls, so that tests can show their effect.
	disabled bool
}

func (h *localHealth) worsen()  { h.score = min(h.score+1, maxHealth) }
func (h *localHealth) improve() { h.score = max(h.score-1, 0) }

// scaleTimeout lengthens the timeout d according to the health score.
func (h *localHealth) scaleTimeout(d time.Duration) time.Duration {
	if h.disabled {
		return d
	}
	return d * time.Duration(1+h.score)
}
