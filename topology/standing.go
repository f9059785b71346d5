package topology

import (
	"slices"

	"example.com/kvstore/ring"
)

// A Standing says what is to become of a member.
type Standing struct {
	// Goal is the zone and weight that it is to have. A move makes it the member's Node.
	Goal ring.Node
	// Joining: it learns epochs, but has no vote on them until it has its data.
	Joining bool
	// Leaving: it hands its data over and is then dismissed.
	Leaving bool
	// Lost: it is leaving, and nobody waits for it or for what only it has.
	Lost bool
	// Expelled: it is lost, has no vote, and must not serve again. See Epoch.Expel.
	Expelled bool
	// Former are the UIDs of the last directories that had its place, at most maxFormer.
	Former []uint64

	// The rest is zero before format 4.

	// Standby says that it owns nothing and has no vote. The end of a move changes both at once.
	Standby bool
	// Stop names the process of the member that is shutting down, or is 0.
	Stop uint64
	// Turn says that this process may close although the member holds data.
	Turn bool
}

const maxFormer = 4

// Votes reports whether the member counts in majorities of members.
func (s Standing) Votes() bool { return !s.Joining && !s.Expelled && !s.Standby }

// A Move is data on its way from the owners of Epoch.Ring to new ones. While it lasts, calls
// need their level among both.
type Move struct {
	// To has the new owners. Its nodes have the same indexes as those of Epoch.Ring.
	To *ring.Ring
	// Since is the epoch in which the move began, and names it.
	Since uint64
	// Stamp is what new owners promise before they take a write. It is not interpreted here.
	Stamp uint64
}

// A Hold keeps a joiner from getting data until the member with the UID By has gathered all
// that are to be added together.
type Hold struct {
	ID string
	By uint64
}

// Format is 1 for an epoch that version 0.1.0 can read, 2 if it takes 0.2.0, 3 with Ballots, and 4 with Roles.
func (e *Epoch) Format() int {
	switch {
	case e.Roles:
		return 4
	case e.Ballots:
		return 3
	case e.Movable():
		return 2
	}
	return 1
}

// Movable reports whether the members have Standings, and so change by moving data. They have in
// format 2, and in a later one unless the cluster was founded in it and has had no such change.
func (e *Epoch) Movable() bool { return e.Standings != nil }

// Standing is that of member i, in any format.
func (e *Epoch) Standing(i int) Standing {
	if e.Standings == nil {
		return Standing{Goal: e.Members[i].Node}
	}
	return e.Standings[i]
}

// Voters is the number of members that have a vote.
func (e *Epoch) Voters() (n int) {
	for i := range e.Members {
		if e.Standing(i).Votes() {
			n++
		}
	}
	return n
}

// OnHold reports whether there is a Hold on a node.
func (e *Epoch) OnHold(id string) bool {
	return slices.ContainsFunc(e.Holds, func(h Hold) bool { return h.ID == id })
}

// AtGoal reports whether member i is what it is to be.
func (e *Epoch) AtGoal(i int) bool {
	s := e.Standing(i)
	return !s.Joining && !s.Leaving && s.Goal == e.Members[i].Node && s.Goal == e.Target().Nodes()[i]
}

// Settled reports whether no change is under way or waiting.
func (e *Epoch) Settled() bool {
	for i := range e.Standings {
		if !e.AtGoal(i) {
			return false
		}
	}
	return !e.Movable() || (e.Move == nil && e.Holds == nil && e.GoalN == e.Ring.N())
}

// Departing reports whether member i is leaving and has handed everything over.
func (e *Epoch) Departing(i int) bool {
	return e.Standing(i).Leaving && e.Members[i].Weight == 0 && e.Target().Nodes()[i].Weight == 0
}

// Target is the placement after the move, or Ring if there is none.
func (e *Epoch) Target() *ring.Ring {
	if e.Move == nil {
		return e.Ring
	}
	return e.Move.To
}

// Moving reports whether the owners of partition p are changing.
func (e *Epoch) Moving(p int) bool {
	return e.Move != nil && !slices.Equal(e.Ring.Owners(p), e.Move.To.Owners(p))
}

// Holders are the old owners of partition p, followed by the members that gain it. The slice
// must not be modified.
func (e *Epoch) Holders(p int) []int32 {
	if !e.Moving(p) {
		return e.Ring.Owners(p)
	}
	return append(e.Ring.Owners(p), e.addedOwners(p)...)
}

func (e *Epoch) addedOwners(p int) []int32 { return without(e.Target().Owners(p), e.Ring.Owners(p)) }

// Pullers are the members that must copy partition p from all its old owners before the move
// ends: those that gain it. If these are fewer than the owners that give it up, in some data
// centre, all new owners must; otherwise a write could end up at a minority of them.
func (e *Epoch) Pullers(p int) []int32 {
	if !e.Moving(p) {
		return nil
	}
	gainers := e.addedOwners(p)
	spare := map[string]int{}
	for _, i := range gainers {
		if !e.Standings[i].Lost {
			spare[e.Members[i].DataCenter]++
		}
	}
	for _, i := range without(e.Ring.Owners(p), e.Move.To.Owners(p)) {
		centre := e.Members[i].DataCenter
		spare[centre]--
		if spare[centre] < 0 {
			return e.Move.To.Owners(p)
		}
	}
	return gainers
}

// Unsure are the partitions of which a majority of the old owners is lost, so that writes
// which a quorum acknowledged may be.
func (e *Epoch) Unsure() ring.Set {
	return e.Ring.Select(func(p int) bool { return countMembers(e.Ring.Owners(p), e.isLost) > len(e.Ring.Owners(p))/2 })
}

func (e *Epoch) isLost(i int32) bool { return e.Standing(int(i)).Lost }

func without(all, some []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(all), func(i int32) bool { return slices.Contains(some, i) })
}

func countMembers(members []int32, is func(int32) bool) (n int) {
	for _, i := range members {
		if is(i) {
			n++
		}
	}
	return n
}
