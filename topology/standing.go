package topology

import (
	"slices"

	"example.com/kvstore/ring"
)

// A Standing holds a member's lifecycle state and its target zone and weight.
type Standing struct {
	// Goal is the member's target zone and weight. When a move commits, Goal becomes the member's Node.
	Goal ring.Node
	// Joining is set until the member has received its data. A joining member learns epochs but does not vote.
	Joining bool
	// Leaving is set if the member is to hand over its data and then be removed.
	Leaving bool
	// Lost is set if the member is leaving and the cluster waits neither for it nor for data that only it holds.
	Lost bool
	// Expelled is set if the member is lost, has no vote, and must not serve again. See Epoch.Expel.
	Expelled bool
	// Former holds the UIDs of up to maxFormerUIDs data directories that the member most recently replaced.
	Former []uint64

	// The remaining fields are zero before format 4.

	// Standby is set if the member owns nothing and has no vote. Committing a move changes both at once.
	Standby bool
	// Stop identifies the member's process if that process is shutting down. Otherwise it is 0.
	Stop uint64
	// Turn is set if the stopping process may exit even though the member still holds data.
	Turn bool
}

const maxFormerUIDs = 4

// Votes reports whether the member counts in majorities of members.
func (s Standing) Votes() (isVoter bool) { return !s.Joining && !s.Expelled && !s.Standby }

// A Move is a transfer of data from the owners in Epoch.Ring to new owners. During a move, calls must reach their
// consistency level among both the old and the new owners.
type Move struct {
	// To has the new owners. Its nodes have the same indexes as those of Epoch.Ring.
	To *ring.Ring
	// Since is the number of the epoch in which the move began. It identifies the move.
	Since uint64
	// Stamp is the closed timestamp that new owners adopt before they accept a write. It is opaque to this package.
	Stamp uint64
}

// A Hold delays moving data to the joiner ID, so that several nodes can be added in one move. By is the UID of the
// member that is collecting those nodes.
type Hold struct {
	ID string
	By uint64
}

// Format returns the epoch's format: 1 if version 0.1.0 can read it, 2 if it needs 0.2.0, 3 with Ballots, and 4
// with Roles.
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

// Movable reports whether the epoch has Standings, which means that membership changes by moving data. Every epoch
// of format 2 is Movable. So are epochs of later formats, unless the cluster was bootstrapped in that format and
// has had no such change.
func (e *Epoch) Movable() (hasRebalanceState bool) { return e.Standings != nil }

// Standing returns the standing of member i. It works for every epoch format.
func (e *Epoch) Standing(member int) Standing {
	if e.Standings == nil {
		return Standing{Goal: e.Members[member].Node}
	}
	return e.Standings[member]
}

// Voters returns the number of members that have a vote.
func (e *Epoch) Voters() (n int) {
	for i := range e.Members {
		if e.Standing(i).Votes() {
			n++
		}
	}
	return n
}

// OnHold reports whether there is a Hold on a node.
func (e *Epoch) OnHold(joinerID string) bool {
	return slices.ContainsFunc(e.Holds, func(h Hold) bool { return h.ID == joinerID })
}

// AtGoal reports whether member i has its target zone and weight and is neither joining nor leaving.
func (e *Epoch) AtGoal(member int) bool {
	s := e.Standing(member)
	return !s.Joining && !s.Leaving && s.Goal == e.Members[member].Node && s.Goal == e.Target().Nodes()[member]
}

// Settled reports whether no change is under way or waiting.
func (e *Epoch) Settled() (noChangePending bool) {
	for i := range e.Standings {
		if !e.AtGoal(i) {
			return false
		}
	}
	return !e.Movable() || (e.Move == nil && e.Holds == nil && e.GoalN == e.Ring.N())
}

// Departing reports whether member i is leaving and has handed everything over.
func (e *Epoch) Departing(member int) bool {
	return e.Standing(member).Leaving && e.Members[member].Weight == 0 && e.Target().Nodes()[member].Weight == 0
}

// Target returns the ring as it will be after the move, or Ring if there is no move.
func (e *Epoch) Target() (afterRebalance *ring.Ring) {
	if e.Move == nil {
		return e.Ring
	}
	return e.Move.To
}

// Moving reports whether the owners of partition p are changing.
func (e *Epoch) Moving(partition int) bool {
	return e.Move != nil && !slices.Equal(e.Ring.Owners(partition), e.Move.To.Owners(partition))
}

// Holders returns the old owners of partition p, followed by the members that gain it. The slice must not be
// modified.
func (e *Epoch) Holders(partition int) (oldAndNewOwners []int32) {
	if !e.Moving(partition) {
		return e.Ring.Owners(partition)
	}
	return append(e.Ring.Owners(partition), e.addedOwners(partition)...)
}

func (e *Epoch) addedOwners(p int) []int32 {
	return subtractMembers(e.Target().Owners(p), e.Ring.Owners(p))
}

// Pullers returns the members that must stream partition p from all its old owners before the move ends. Normally
// these are the members that gain p. If fewer members gain p than give it up in some data centre, all new owners
// must stream it, because a write could otherwise end up on only a minority of them.
func (e *Epoch) Pullers(partition int) (streamingMembers []int32) {
	if !e.Moving(partition) {
		return nil
	}
	gainers := e.addedOwners(partition)
	spare := map[string]int{}
	for _, i := range gainers {
		if !e.Standings[i].Lost {
			spare[e.Members[i].DataCenter]++
		}
	}
	for _, i := range subtractMembers(e.Ring.Owners(partition), e.Move.To.Owners(partition)) {
		centre := e.Members[i].DataCenter
		spare[centre]--
		if spare[centre] < 0 {
			return e.Move.To.Owners(partition)
		}
	}
	return gainers
}

// Unsure returns the partitions that have lost a majority of their old owners, and so may have lost writes that a
// quorum acknowledged.
func (e *Epoch) Unsure() (partitionsWithLostMajority ring.Set) {
	return e.Ring.Select(func(p int) bool { return countMembers(e.Ring.Owners(p), e.isLost) > len(e.Ring.Owners(p))/2 })
}

func (e *Epoch) isLost(i int32) bool { return e.Standing(int(i)).Lost }

func subtractMembers(all, some []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(all), func(i int32) bool { return slices.Contains(some, i) })
}

func countMembers(members []int32, matches func(int32) bool) (n int) {
	for _, i := range members {
		if matches(i) {
			n++
		}
	}
	return n
}
