package defaults

import (
	"slices"
	"testing"
)

// The rows of the table are shuffled, and cut into couples. Two couples make the cast of a round, and a pass has a round
// for any two couples. So every pair of rows shares a key once in each pass, and the next pass has other casts.

// castsOf gives the rows that share a key in the n-th round of all seeds. There are two casts if some rows want a key in a
// group, and others an ordinary one.
func castsOf(n uint64) [][]*row {
	couples := uint64(len(table)+1) / 2
	d := newDice(n / roundsPerPass())
	order := d.Perm(int(2 * couples))
	// The step from round to round is a prime, so that the rounds of one seed have unlike casts.
	place := n % roundsPerPass() * 1_000_003 % roundsPerPass()
	first := place % couples
	second := (first + 1 + place/couples) % couples
	var cast []*row
	for _, i := range slices.Concat(order[2*first:2*first+2], order[2*second:2*second+2]) {
		cast = append(cast, table[i%len(table)])
	}
	grouped := slices.DeleteFunc(slices.Clone(cast), func(r *row) bool { return r.needs == ordinaryKey })
	ordinary := slices.DeleteFunc(slices.Clone(cast), func(r *row) bool { return r.needs == groupKey })
	if len(grouped) < len(cast) && len(ordinary) < len(cast) {
		return [][]*row{grouped, ordinary}
	}
	return [][]*row{cast}
}

// roundsPerPass lets each couple meet the half of the others that follow it on a circle.
func roundsPerPass() uint64 {
	couples := uint64(len(table)+1) / 2
	return couples * (couples / 2)
}

// meetings are the pairs of rows that have met: the two overlapped on one key, and both were answered.
type meetings map[[2]*row]bool

func (m meetings) add(h *history) {
	for _, a := range h.ops {
		for _, b := range h.overlapping(a) {
			if a.outcome == answered && b.outcome == answered && a.caller != b.caller {
				m[[2]*row{a.row, b.row}] = true
			}
		}
	}
}

// missing gives the pairs that can meet and have not, a row and itself included.
func (m meetings) missing() (pairs []string, possible int) {
	for i, a := range table {
		for _, b := range table[i:] {
			if !canMeet(a, b) {
				continue
			}
			possible++
			if !m[[2]*row{a, b}] {
				pairs = append(pairs, a.name+"  with  "+b.name)
			}
		}
	}
	return pairs, possible
}

func TestEveryPairSharesAKeyInOnePass(t *testing.T) {
	shared := meetings{}
	for n := range roundsPerPass() {
		for _, cast := range castsOf(n) {
			for _, a := range cast {
				for _, b := range cast {
					shared[[2]*row{a, b}] = true
				}
			}
		}
	}
	if pairs, _ := shared.missing(); len(pairs) > 0 {
		t.Errorf("%d pairs share no key, such as %s", len(pairs), pairs[0])
	}
}
