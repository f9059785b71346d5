package replica

// A Need is a quorum condition. At least Count owners must answer in total. Groups sets further minimums for
// subsets of the owners, such as a data centre. The zero Need requires no answer.
type Need struct {
	Count  int
	Groups []Group
}

// A Group is a quorum condition on a subset of the owners: at least Count of the owners in the bit mask Of must
// answer.
type Group struct {
	Of    uint64
	Count int
}

// None reports whether the quorum is met without any answers.
func (n Need) None() (needsNoAnswers bool) { return n.Count == 0 && len(n.Groups) == 0 }

// Total returns the minimum number of answers that can meet the quorum, assuming that no owner is in more than one
// of n.Groups.
func (n Need) Total() (minAnswers int) {
	sum := 0
	for _, g := range n.Groups {
		sum += g.Count
	}
	return max(sum, n.Count)
}

// Prefix returns how many owners must be asked, in preference order, to meet the quorum. The result is at most
// ownerCount.
func (n Need) Prefix(ownerCount int) (ownersToAsk int) {
	first := n.Count
	for first < ownerCount && !n.Met(1<<first-1) {
		first++
	}
	return first
}

// Rest returns the quorum that the owners in remainingMask must still meet, given that the owners in answeredMask
// have answered. In the result, the remaining owners are renumbered from 0.
func (n Need) Rest(answeredMask, remainingMask uint64) (remainingQuorum Need) {
	rest := Need{Count: max(n.Count-countOwners(answeredMask), 0)}
	for _, g := range n.Groups {
		left := Group{Count: g.Count - countOwners(answeredMask&g.Of)}
		for i, o := 0, remainingMask; o != 0; i, o = i+1, o&(o-1) {
			if g.Of&o&-o != 0 {
				left.Of |= 1 << i
			}
		}
		if left.Count > 0 {
			rest.Groups = append(rest.Groups, left)
		}
	}
	return rest
}

// Possible reports whether the quorum can still be met without the owners in failedMask.
func (n Need) Possible(failedMask uint64, ownerCount int) (canReachQuorum bool) {
	return n.Met((1<<ownerCount - 1) &^ failedMask)
}

// Met reports whether answers from the owners in answeredMask meet the quorum.
func (n Need) Met(answeredMask uint64) (hasQuorum bool) {
	if countOwners(answeredMask) < n.Count {
		return false
	}
	for _, g := range n.Groups {
		if countOwners(answeredMask&g.Of) < g.Count {
			return false
		}
	}
	return true
}

// Majority returns the smallest number that is more than half of n.
func Majority(n int) int { return n/2 + 1 }
