package fleet

import (
	"slices"

	"example.com/kvstore/topology"
)

// A Step is what a member that is shutting down does next.
type Step int

// The steps.
const (
	Announce  Step = iota // have its stop recorded
	HandOver              // wait until a successor has its data
	AwaitTurn             // wait until the member that has the turn is back
	TakeTurn              // propose WithTurn, if it is safe to stop
	Retire                // it holds no data: close once most voters know that
	Close                 // and keep its data
)

// NextStep gives that of the member self, whose process is named stop. up tells whom it reaches.
func NextStep(e *topology.Epoch, self int, stop uint64, up func(i int) bool) Step {
	staying := 0
	for i := range e.Members {
		st := e.Standing(i)
		if up(i) && st.Goal.Weight > 0 && st.Stop == 0 {
			staying++
		}
	}
	keepsDisk := e.Policy.Owners == 0 || e.Policy.Persistent
	switch own := e.Standing(self); {
	case keepsDisk && !HasMajority(e, up):
		return Close
	case own.Stop != stop:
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

// WithTurn gives the epoch after e in which the member self has the turn (rule: one-turn).
func WithTurn(e *topology.Epoch, self int) (*topology.Epoch, error) {
	next := copyStandings(e)
	next[self].Turn = true
	return e.WithStandings(e.Policy, next)
}

// Stopping names an owner that is shutting down and has yet to hand over or to get the turn, or is "".
// It looks only at the members that matter to the caller.
func Stopping(e *topology.Epoch, matters func(i int) bool) string {
	for i, m := range e.Members {
		if isHandingOver(e, i) && matters(i) {
			return m.ID
		}
	}
	return ""
}

// isHandingOver reports whether member i is an owner under a policy that has stopped, or is about to, without the turn.
func isHandingOver(e *topology.Epoch, i int) bool {
	s := e.Standing(i)
	return e.Policy.Owners > 0 && s.Stop != 0 && !s.Turn && e.Members[i].Weight > 0
}

// Vacant reports whether a data centre has fewer owners than the policy asks for.
func Vacant(e *topology.Epoch, centre string) bool {
	owners := 0
	for _, m := range e.Members {
		if m.Weight > 0 && m.DataCenter == centre {
			owners++
		}
	}
	return e.Policy.Owners > 0 && owners < max(e.Policy.Owners, e.Ring.N())
}

// Deserted reports whether most owners of e have said that they stop, on disks that go with their instances.
func Deserted(e *topology.Epoch) bool {
	stopping, all := countStopping(e, func(i int) bool { return e.Members[i].Weight > 0 })
	return e.Policy.Owners > 0 && !e.Policy.Persistent && stopping > all/2
}

// Futile reports whether all owners stop, and the move of e leaves most places to them all the same. It would save no
// quorum, and the few new owners would keep the others from coming back from an archive.
func Futile(e *topology.Epoch) bool {
	stopping, all := countStopping(e, func(i int) bool { return e.Members[i].Weight > 0 })
	stoppingAfter, allAfter := countStopping(e, func(i int) bool { return e.Target().Nodes()[i].Weight > 0 })
	return e.Move != nil && Deserted(e) && stopping == all && stoppingAfter > allAfter/2
}

// countStopping counts some members of e, and those of them that stop.
func countStopping(e *topology.Epoch, counts func(i int) bool) (stopping, all int) {
	for i := range e.Members {
		if !counts(i) {
			continue
		}
		all++
		if e.Standing(i).Stop != 0 {
			stopping++
		}
	}
	return stopping, all
}
