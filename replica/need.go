package replica

// A Need is a quorum condition: Count owners must answer in total, and each Group must
// reach its own Count. The zero Need requires no answer.
type Need struct {
	Count  int
	Groups []Group
}

// A Group is a set of owners, a bit each, of which Count must answer.
type Group struct {
	Of    uint64
	Count int
}

// None reports whether no answer is needed.
func (n Need) None() bool { return n.Count == 0 && len(n.Groups) == 0 }

// Total is the least number of answers that can be enough, if no groups overlap.
func (n Need) Total() int {
	sum := 0
	for _, g := range n.Groups {
		sum += g.Count
	}
	return max(sum, n.Count)
}

// Prefix is how many owners are enough if they are asked in order, at most all of them.
func (n Need) Prefix(owners int) int {
	first := n.Count
	for first < owners && !n.Met(1<<first-1) {
		first++
	}
	return first
}

// Rest is what is still needed after the answers of have, of the owners in others. These are
// numbered anew, from 0.
func (n Need) Rest(have, others uint64) Need {
	rest := Need{Count: max(n.Count-countOwners(have), 0)}
	for _, g := range n.Groups {
		left := Group{Count: g.Count - countOwners(have&g.Of)}
		for i, o := 0, others; o != 0; i, o = i+1, o&(o-1) {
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

// Possible reports whether owners without those in failed can meet the need.
func (n Need) Possible(failed uint64, owners int) bool {
	return n.Met((1<<owners - 1) &^ failed)
}

// Met reports whether the answers of set are enough.
func (n Need) Met(set uint64) bool {
	if countOwners(set) < n.Count {
		return false
	}
	for _, g := range n.Groups {
		if countOwners(set&g.Of) < g.Count {
			return false
		}
	}
	return true
}

// Majority is the least number of n nodes such that any two such groups intersect.
func Majority(n int) int { return n/2 + 1 }
