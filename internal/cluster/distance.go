package cluster

import "time"

// maxDistance bounds Distance and Patience, and with them how long a member that hangs holds up a question to all.
const maxDistance = 2 * time.Second

// usualDistance is the round trip that every wait for an answer allows for.
const usualDistance = 250 * time.Millisecond

// Distance is how much longer than usual the slowest live member may take to answer. It is 0 unless the
// network is very slow.
func (c *Cluster) Distance(v *View) time.Duration {
	return min(2*max(c.longestRoundTrip(v)-usualDistance, 0), maxDistance)
}

// Patience is how long the network may take for the answer of the slowest live member. It is for a wait
// that is too short to allow for the usual distance.
func (c *Cluster) Patience(v *View) time.Duration { return min(2*c.longestRoundTrip(v), maxDistance) }

// longestRoundTrip goes by the last comparison of clocks with each live member.
func (c *Cluster) longestRoundTrip(v *View) (most time.Duration) {
	c.clocks.mu.Lock()
	defer c.clocks.mu.Unlock()
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Dead {
			most = max(most, 2*c.clocks.mu.readings[n.ID].within)
		}
	}
	return most
}
