//go:build system || invariants

package defaults

import (
	"math/bits"
	"slices"

	"github.com/anishathalye/porcupine"
)

// maxSteps limits one search for a linearization. No history should come near it.
const maxSteps = 1_000_000

// linearizable reports whether some order of the ops explains all their results, apart from the allowed exceptions
// (excuses). Excuses enlarge the search and are rarely needed, so one more is enabled after each failure.
//
// Ops of unknown outcome enlarge the search most, and excuses add up to three such ops per contended write. An
// order rarely needs more than two, but Porcupine searches depth first, and after one wrong choice tries all of
// them in every order. The search therefore deepens iteratively: it lets one such op take effect, and doubles that
// limit after each failure until the limit excludes nothing.
//
// Neither the limit nor addsNothingTo can make an incorrect history pass. Both only prune states, so any order
// found is valid in the full model.
func (h *history) linearizable() bool {
	for bound := 1; ; bound *= 2 {
		complete := true
		for allowed := range excuses {
			s := search{history: h, ops: h.judged(excuses[:allowed+1]), bound: bound, reached: map[bucket][]position{}}
			if s.findsOrder() {
				return true
			}
			complete = complete && !s.metBound
		}
		if complete {
			return false
		}
	}
}

// A search is one run of Porcupine.
type search struct {
	history  *history
	ops      []*op // the ops after the excuses were applied
	bound    int   // how many ops of unknown outcome may take effect
	metBound bool  // the bound has excluded an order
	steps    int
	reached  map[bucket][]position
}

// A position is the result of linearizing a prefix of the ops.
type position struct {
	state
	answered, unknown opSet // the ops in the prefix, by outcome
	over              bool  // all answered ops are ordered, and the remaining ops never take effect
}

// A bucket is a map key for positions that have the same answered ops and the same state hash.
type bucket struct {
	answered opSet
	hash     uint64
}

// endOfHistory is a sentinel that follows all answered ops. An op of unknown outcome that changes nothing is
// ordered only after the sentinel, so the search need not try it anywhere else.
var endOfHistory = &op{}

func (s *search) findsOrder() bool {
	operations := []porcupine.Operation{{Input: endOfHistory, Call: int64(forever), Return: int64(forever)}}
	for _, o := range s.ops {
		returned := o.end
		if o.outcome == unknown {
			// The op may be ordered after endOfHistory. If it comes earlier, the model still enforces o.end.
			returned = forever
		}
		operations = append(operations, porcupine.Operation{Input: o, Call: int64(o.start), Return: int64(returned)})
	}
	model := porcupine.NondeterministicModel{
		Init:  func() []any { return []any{position{state: initialState()}} },
		Equal: func(a, b any) bool { return a.(position).equal(b.(position)) },
		Hash:  func(p any) uint64 { return p.(position).hash() },
		Step:  func(from, o, _ any) []any { return s.step(from.(position), o.(*op)) },
	}
	return porcupine.CheckOperations(model.ToModel(), operations)
}

// step returns the positions that o leads to and that the search has not yet explored.
func (s *search) step(from position, o *op) (next []any) {
	s.steps++
	if s.steps > maxSteps {
		panic("this history is too hard to judge:\n" + s.history.String())
	}
	if o == endOfHistory && from.preview.write != nil {
		return nil // A write that a read has returned must take effect.
	}
	if o == endOfHistory || from.over {
		return []any{position{over: true}}
	}
	to := from.with(o, slices.Index(s.ops, o))
	if to.unknown.size() > s.bound {
		s.metBound = true
		return nil
	}
	for _, after := range from.step(o) {
		to.state = after
		b := bucket{to.answered, to.hash()}
		if !slices.ContainsFunc(s.reached[b], to.addsNothingTo) {
			s.reached[b] = append(s.reached[b], to)
			next = append(next, to)
		}
	}
	return next
}

// equal ignores the op sets, because Porcupine only compares positions with the same ops.
func (p position) equal(q position) bool { return p.over == q.over && p.state.equal(q.state) }

// with returns p with o, the i-th op of the search, added to its op sets.
func (p position) with(o *op, i int) position {
	if o.outcome == unknown {
		p.unknown.add(i)
	} else {
		p.answered.add(i)
	}
	return p
}

// addsNothingTo reports whether every continuation of p is also valid from another position in the same bucket.
// That holds if the other position has the same state and has used a subset of p's ops of unknown outcome, because
// such ops are optional.
//
// Porcupine cannot prune this way. It caches whole sets of states, and assumes that every op must take effect.
func (p position) addsNothingTo(other position) bool {
	return p.unknown.includes(other.unknown) && p.state.equal(other.state)
}

// An opSet has a bit for each op of a search. Excuses expand one op to at most four, so its capacity exceeds
// 4*maxOps.
type opSet [4]uint64

func (s *opSet) add(i int) { s[i/64] |= 1 << (i % 64) }

func (s opSet) size() (n int) {
	for _, word := range s {
		n += bits.OnesCount64(word)
	}
	return n
}

func (s opSet) includes(other opSet) bool {
	for i := range s {
		if other[i]&^s[i] != 0 {
			return false
		}
	}
	return true
}
