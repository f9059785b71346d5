package defaults

import (
	"math/bits"
	"slices"

	"github.com/anishathalye/porcupine"
)

// maxSteps bounds one search for an order. No history is meant to come near it.
const maxSteps = 1_000_000

// linearizable reports whether one order of the ops explains all their results, the excuses aside. Those widen the search,
// and are seldom needed, so it allows one more after each failure.
//
// Ops of unknown outcome widen it most, and excuses add up to three for each write that has a rival. An order seldom needs
// more than two of them, but Porcupine searches depth first, and after one wrong choice tries all of them in all orders. So
// the search deepens iteratively: it lets one take effect, and twice as many after each failure, until that bound has
// excluded nothing.
//
// Neither the bound nor addsNothingTo can let a wrong history pass. Both only withhold states that the model has given, so
// an order that is found is one of the whole model.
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
	ops      []*op // as the excuses leave them
	bound    int   // how many ops of unknown outcome may take effect
	metBound bool  // the bound has excluded an order
	steps    int
	reached  map[bucket][]position
}

// A position is where the beginning of an order leads.
type position struct {
	state
	answered, unknown opSet // the ops of that beginning, by their outcome
	over              bool  // all answered ops have had their place, and the others never take effect
}

// A bucket has the positions that may differ only in their ops of unknown outcome.
type bucket struct {
	answered opSet
	hash     uint64
}

// endOfHistory follows all answered ops. An op of unknown outcome that changes nothing has its place only after this,
// which spares the search all other places.
var endOfHistory = &op{}

func (s *search) findsOrder() bool {
	operations := []porcupine.Operation{{Input: endOfHistory, Call: int64(forever), Return: int64(forever)}}
	for _, o := range s.ops {
		returned := o.end
		if o.outcome == unknown { // It may wait for endOfHistory. Before that, the model keeps it within its end.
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

// step gives the positions to which an op leads, and from which the search has yet to go on.
func (s *search) step(from position, o *op) (next []any) {
	s.steps++
	if s.steps > maxSteps {
		panic("this history is too hard to judge:\n" + s.history.String())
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

// equal passes over the ops, since Porcupine compares only positions that have the same ones.
func (p position) equal(q position) bool { return p.over == q.over && p.state.equal(q.state) }

// with counts the i-th op of the search among those of a position.
func (p position) with(o *op, i int) position {
	if o.outcome == unknown {
		p.unknown.add(i)
	} else {
		p.answered.add(i)
	}
	return p
}

// addsNothingTo reports whether every order that goes on from p can go on from another position of its bucket. That is so
// if the other has the same state, and has used up no op of unknown outcome that p has left. Such ops need never take effect.
//
// Porcupine cannot tell that. It remembers whole sets of states, and takes every op for one that must have its place.
func (p position) addsNothingTo(other position) bool {
	return p.unknown.includes(other.unknown) && p.state.equal(other.state)
}

// An opSet has a bit for each op of a search. Excuses make at most four ops of one, so it has room for more than maxOps.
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
