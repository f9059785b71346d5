package fleet

import (
	"slices"

	"example.com/kvstore/internal/topology"
)

// A ShutdownStep is what a member that is shutting down does next.
type ShutdownStep int

// These are the steps of a shutdown.
const (
	Announce  ShutdownStep = iota // record in the cluster's membership that this member is stopping
	HandOver                      // wait until another member has taken over the data
	AwaitTurn                     // wait for another member to restart, because only one may stop at a time
	TakeTurn                      // ask to be the one member that may stop now, if stopping is safe
	Retire                        // shut down once most voters know that this member holds no data
	Close                         // close now and keep the data on disk
)

// NextShutdownStep returns what the member at index self should do next to shut down. stopID identifies its
// process, and isUp reports whether it can reach member i.
func NextShutdownStep(e *topology.Epoch, self int, stopID uint64, isUp func(i int) bool) ShutdownStep {
	staying := 0
	for i := range e.Members {
		st := e.Standing(i)
		if isUp(i) && st.Goal.Weight > 0 && st.Stop == 0 {
			staying++
		}
	}
	keepsDisk := e.Policy.Owners == 0 || e.Policy.Persistent
	switch own := e.Standing(self); {
	case keepsDisk && !HasMajority(e, isUp):
		return Close
	case own.Stop != stopID:
		return Announce
	case !e.HoldsData(self):
		return Retire
	case own.Turn, keepsDisk && staying == 0:
		return Close
	case !keepsDisk, e.Policy.Owners > 0 && own.Goal.Weight == 0:
		return HandOver
	case slices.ContainsFunc(e.Standings, func(s topology.Standing) bool { return s.Turn }):
		return AwaitTurn
	}
	return TakeTurn
}

// EpochPermittingStop returns the next epoch, which permits the member at index self to stop. Only one member at a time
// has that permission (rule: one-turn).
func EpochPermittingStop(e *topology.Epoch, self int) (*topology.Epoch, error) {
	next := copyMemberStates(e)
	next[self].Turn = true
	return e.WithStandings(e.Policy, next)
}

// FindOwnerWaitingToStop returns the ID of an owner whose shutdown is waiting for a data transfer or for permission to stop,
// or "" if there is none. The include function selects the members to consider.
func FindOwnerWaitingToStop(e *topology.Epoch, include func(i int) bool) (nodeID string) {
	for i, m := range e.Members {
		if isOwnerWaitingToStop(e, i) && include(i) {
			return m.ID
		}
	}
	return ""
}

// isOwnerWaitingToStop reports whether the member is shutting down but must wait, because it owns data and has no permission
// to stop yet. This happens only in clusters that choose their owners automatically.
func isOwnerWaitingToStop(e *topology.Epoch, member int) bool {
	s := e.Standing(member)
	return e.Policy.Owners > 0 && s.Stop != 0 && !s.Turn && e.Members[member].Weight > 0
}

// HasTooFewOwners reports whether a data centre has fewer owners than the policy asks for.
func HasTooFewOwners(e *topology.Epoch, centre string) bool {
	return e.Policy.Owners > 0 && countOwners(e, centre) < max(e.Policy.Owners, e.Ring.N())
}

// WillMostOwnersLoseDisks reports whether a majority of the owners in e have announced their shutdown. It is
// always false in a cluster whose nodes keep their disks when they stop.
func WillMostOwnersLoseDisks(e *topology.Epoch) bool {
	stopping, all := countStopping(e, func(i int) bool { return e.Members[i].Weight > 0 })
	return e.Policy.Owners > 0 && !e.Policy.Persistent && stopping > all/2
}

// ShouldAbandonPartitionMove reports whether the running partition move is futile, which it is if both of these
// hold:
//   - All current owners are about to stop and lose their disks.
//   - After the move, a majority of the owners would still be about to stop.
//
// Finishing such a move would leave the cluster stuck. The surviving owners would be too few to serve calls. Yet
// while they run, the cluster could not be restored from its archive.
func ShouldAbandonPartitionMove(e *topology.Epoch) bool {
	stopping, all := countStopping(e, func(i int) bool { return e.Members[i].Weight > 0 })
	stoppingAfter, allAfter := countStopping(e, func(i int) bool { return e.Target().Nodes()[i].Weight > 0 })
	return e.Move != nil && WillMostOwnersLoseDisks(e) && stopping == all && stoppingAfter > allAfter/2
}

// countStopping returns how many of the included members are stopping, and how many are included in total.
func countStopping(e *topology.Epoch, include func(i int) bool) (stopping, all int) {
	for i := range e.Members {
		if !include(i) {
			continue
		}
		all++
		if e.Standing(i).Stop != 0 {
			stopping++
		}
	}
	return stopping, all
}
