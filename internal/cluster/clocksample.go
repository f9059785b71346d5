package cluster

import (
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
)

// With more than sampleAbove voters, a node asks only sampleSize of them for their time at once,
// in turns. In any doubt it asks all again: while it is not ready, is refused as a duplicate, or
// has its clock confirmed by no majority of those whose turn it was.
const sampleAbove, sampleSize = 16, 4

// A sample is whose turn it was, and is next. clocks.mu guards it.
type sample struct {
	// order has the indexes of the members, shuffled, since neighbours often share a zone and
	// a time server.
	order []int
	next  int
	taken time.Time // when voters were last left out
	// When each voter last had its turn, dead or not, and last refused this node; by ID. They
	// expire like readings.
	turns, refusals map[string]time.Time
}

// takeTurnsLocked gives the voters to ask now, by index, or nil for all.
func (c *clocks) takeTurnsLocked(v *View, confirmed bool) map[int]bool {
	s := &c.mu.sample
	if v.Voters() <= sampleAbove {
		*s = sample{}
		return nil
	}
	if s.turns == nil {
		s.turns, s.refusals = map[string]time.Time{}, map[string]time.Time{}
	}
	if len(s.order) != len(v.Nodes) {
		s.order = c.store.Self.Rand(c.store.Self.UID).Perm(len(v.Nodes))
	}
	size, due := len(v.Nodes), map[int]bool{}
	if confirmed && c.Ready() && !c.Confined() && c.members.currentRival() == nil {
		size, s.taken = sampleSize, run.Now()
	}
	for n := 0; n < len(s.order) && len(due) < size; n++ {
		s.next = (s.next + 1) % len(s.order)
		if i := s.order[s.next]; !v.Nodes[i].Local() && v.Standing(i).Votes() {
			due[i], s.turns[v.Nodes[i].ID] = true, run.Now()
		}
	}
	return due
}

// samplesLocked reports whether readings may be missing only because they were not asked for.
func (c *clocks) samplesLocked() bool { return c.Ready() && !c.expired(c.mu.sample.taken) }

// quorumLocked is how many clocks stand for a majority of the voters.
func (c *clocks) quorumLocked() int {
	if c.Confined() {
		return replica.Majority(c.View().nearVoters())
	}
	if c.samplesLocked() {
		return replica.Majority(max(len(c.mu.sample.turns), sampleAbove) + 1)
	}
	return replica.Majority(c.View().Voters())
}
