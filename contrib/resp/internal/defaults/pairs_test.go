//go:build system || invariants

package defaults

import (
	"slices"
	"testing"
)

// The rows of the table stand on a circle. A pattern is a few places on it, and the patterns together have every distance
// between two places. A pass turns each pattern once around the circle, with a round for each step. So every pair of rows
// shares a key in each pass. The next pass shuffles the rows, and has other casts.

// castSize is the number of rows that share a key.
const castSize = 5

var patterns = choosePatterns()

// choosePatterns takes the best of some random patterns, until all distances are there.
func choosePatterns() (chosen [][]int) {
	d, covered := newDice(1), map[int]bool{}
	for len(covered) < len(table)/2 {
		var best, gain []int
		for range 100 {
			pattern := d.Perm(len(table))[:castSize]
			fresh := slices.DeleteFunc(distances(pattern), func(distance int) bool { return covered[distance] })
			if len(fresh) > len(gain) {
				best, gain = pattern, fresh
			}
		}
		for _, distance := range gain {
			covered[distance] = true
		}
		if best != nil {
			chosen = append(chosen, best)
		}
	}
	return chosen
}

// distances gives those between the places of a pattern, the shorter way around, and each once.
func distances(pattern []int) (all []int) {
	for i, a := range pattern {
		for _, b := range pattern[:i] {
			apart := max(a-b, b-a)
			all = append(all, min(apart, len(table)-apart))
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func roundsPerPass() uint64 { return uint64(len(patterns) * len(table)) }

// castsOf gives the rows that share a key in the n-th round of all seeds. There are two casts if some rows want a key in a
// group, and others an ordinary one.
func castsOf(n uint64) [][]*row {
	circle := newDice(n / roundsPerPass()).Perm(len(table))
	inPass := int(n % roundsPerPass())
	pattern, turn := patterns[inPass%len(patterns)], inPass/len(patterns)
	var cast []*row
	for _, place := range pattern {
		cast = append(cast, table[circle[(place+turn)%len(table)]])
	}
	grouped := slices.DeleteFunc(slices.Clone(cast), func(r *row) bool { return r.needs == ordinaryKey })
	ordinary := slices.DeleteFunc(slices.Clone(cast), func(r *row) bool { return r.needs == groupKey })
	if len(grouped) < len(cast) && len(ordinary) < len(cast) {
		return [][]*row{grouped, ordinary}
	}
	return [][]*row{cast}
}

// meetings are the pairs of rows that have met: the two overlapped on one key, one was answered, and the other may have been applied.
type meetings map[[2]*row]bool

func (m meetings) add(h *history) {
	for _, a := range h.ops {
		for _, b := range h.ops {
			overlap := a.caller != b.caller && a.start <= b.end && b.start <= a.end
			if overlap && a.outcome == answered && b.hasPlace() {
				m[[2]*row{a.row, b.row}], m[[2]*row{b.row, a.row}] = true, true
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
