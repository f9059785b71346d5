package gossip

import "time"

// A runningClock measures how long this node has been running, from the wall times that the caller passes in. It
// ignores backward clock jumps. It also leaves out forward jumps and process stalls, which show as badly overdue
// ticks. Otherwise a node that wakes from a stall would suspect peers whose replies it has not read yet.
type runningClock struct {
	// last is the wall time that the caller passed in most recently.
	last time.Time
	// elapsed is how long this node has been running.
	elapsed time.Duration
	started bool
}

// advance adds the time since the previous call to the elapsed time, and caps the total at maxElapsed.
func (c *runningClock) advance(now time.Time, maxElapsed time.Duration) (wasCapped bool) {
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
	if c.elapsed > maxElapsed {
		c.elapsed = maxElapsed
		return true
	}
	return false
}

// worstHealthScore is the worst score that a node can give its own health; 0 is healthy. Failure detection timeouts are
// multiplied by 1 plus the score.
const worstHealthScore = 3

// localHealth is Lifeguard's local health multiplier (Dadgar et al. 2017, section IV.A): a node that may itself be
// unhealthy waits longer before it suspects its peers. The score rises when the process stalls, when a probe gets
// no reply at all, and when a peer suspects this node. It falls with every answered probe.
type localHealth struct {
	score int
	// lostTime is set if the process has stalled or the clock has jumped since the last gossip round.
	lostTime bool
	// disabled turns off the scaling of timeouts and the detection of stalls, so that tests can show their effect.
	disabled bool
}

func (h *localHealth) worsen()  { h.score = min(h.score+1, worstHealthScore) }
func (h *localHealth) improve() { h.score = max(h.score-1, 0) }

// scaleTimeout lengthens the timeout d according to the health score.
func (h *localHealth) scaleTimeout(d time.Duration) time.Duration {
	if h.disabled {
		return d
	}
	return d * time.Duration(1+h.score)
}
