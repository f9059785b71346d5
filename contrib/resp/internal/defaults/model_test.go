package defaults

import (
	"hash/maphash"
	"slices"
	"strings"
	"time"
)

// marks are a set of ops, of which each has one bit. Only those ops are marked that another refers to.
type marks uint64

// origin marks the moment before the first op, at which the zero Version is the key's.
const origin marks = 1

// witnesses are the ops whose version still stands for something.
//
// The manual leaves open whether a write that keeps the content gives a new version. Such a write leaves its witnesses
// possible, and no longer sure.
type witnesses struct{ sure, possible marks }

func (w *witnesses) add(m marks) { w.sure, w.possible = w.sure|m, w.possible|m }
func (w *witnesses) doubt()      { w.sure = 0 }

// include gives the answers that are allowed to the question whether an op is among the witnesses.
func (w witnesses) include(m marks) []bool {
	switch {
	case w.sure&m != 0:
		return []bool{true}
	case w.possible&m != 0:
		return []bool{true, false}
	}
	return []bool{false}
}

// A sibling is one of the values of a key.
type sibling struct {
	value
	seenBy witnesses
}

// A state is a key after some ops, in the one order that the model looks for.
type state struct {
	siblings []sibling // sorted by their content; only causal writes make more than one
	facts
}

// facts are the part of a state that == can compare.
type facts struct {
	unchanged witnesses     // those since which the key has not been written
	expired   bool          // the last value has expired, and the version of such a one need not match anything
	now       time.Duration // the last op has not taken effect before this time
	past      marks         // the ops so far
}

func initialState() state { return state{facts: facts{unchanged: witnesses{origin, origin}}} }

func (s state) equal(t state) bool { return s.facts == t.facts && slices.Equal(s.siblings, t.siblings) }

var hashSeed = maphash.MakeSeed()

func (s state) hash() uint64 {
	var h maphash.Hash
	h.SetSeed(hashSeed)
	maphash.WriteComparable(&h, s.facts)
	for _, sibling := range s.siblings {
		maphash.WriteComparable(&h, sibling)
	}
	return h.Sum64()
}

// step gives all states to which an op can lead with the result that it has had. It gives none if the op cannot come next.
func (s state) step(o *op) (next []state) {
	if s.past&o.follows != o.follows || s.past&o.precedes != 0 || s.now > o.end {
		return nil
	}
	s.past |= o.mark
	if slices.ContainsFunc(o.excuses, func(passes func(state) bool) bool { return passes(s) }) {
		next = append(next, s)
	}
	s.now = max(s.now, o.start)
	if o.mayMissSibling && s.fitsWithoutSibling(o) {
		told := s.witnessedBy(o.mark)
		told.unchanged.sure &^= o.mark // A condition on its version may fail at a node that still finds the sibling.
		next = append(next, told)
	}
	for _, aged := range s.aged(o.end) {
		next = append(next, aged.apply(o)...)
	}
	return next
}

// aged gives what expiry can make of a state by some time. What had to expire before s.now is gone in all of them.
func (s state) aged(by time.Duration) []state { return s.agedFrom(0, by) }

func (s state) agedFrom(i int, by time.Duration) (all []state) {
	if i == len(s.siblings) {
		return []state{s}
	}
	expiry := s.siblings[i].expiry
	if !expiry.isSet() || s.now <= expiry.to {
		all = s.agedFrom(i+1, by)
	}
	if expiry.isSet() && expiry.from <= by {
		s.siblings, s.now = slices.Delete(slices.Clone(s.siblings), i, i+1), max(s.now, expiry.from)
		s.unchanged.doubt()
		if len(s.siblings) == 0 {
			s.unchanged, s.expired = witnesses{}, true
		}
		all = append(all, s.agedFrom(i, by)...)
	}
	return all
}

// apply is step at a moment at which nothing expires.
func (s state) apply(o *op) (next []state) {
	for _, met := range s.shown() {
		for _, rule := range s.rulesOf(o) {
			e := rule(o, met)
			fits := e.writes
			if o.outcome == answered {
				fits = e.answer == o.answer && o.saw.fits(s, met)
			}
			if !fits {
				continue
			}
			for _, after := range s.after(o, met, e) {
				if !after.reusesVersion(o) {
					next = append(next, after.witnessedBy(o.mark))
				}
			}
		}
	}
	return next
}

// shown gives the values that a call may meet. Among siblings the timestamps decide, which the model does not know.
func (s state) shown() []value {
	if len(s.siblings) == 0 {
		return []value{{}}
	}
	var all []value
	for _, sibling := range s.siblings {
		all = append(all, sibling.value)
	}
	return all
}

// rulesOf gives an op's own rule if its version may be the key's, and its refusal if that may not be so.
func (s state) rulesOf(o *op) (rules []rule) {
	if o.ifChanged == nil {
		return []rule{o.rule}
	}
	for _, unchanged := range s.unchanged.include(o.basis) {
		if unchanged {
			rules = append(rules, o.rule)
		} else {
			rules = append(rules, o.ifChanged)
		}
	}
	return rules
}

// after gives the states that an effect can leave.
func (s state) after(o *op, met value, e effect) []state {
	if !e.writes {
		return []state{s}
	}
	s.expired = false
	written := sibling{value: e.next}
	switch {
	case o.class == causalWrite, o.half == arriving, o.spares != nil:
		return s.replaced(o, written)
	case len(s.siblings) > 1 || e.next.content != met.content:
		s.unchanged = witnesses{}
	case e.keepsVersion:
		written.seenBy = s.siblings[0].seenBy
	case len(s.siblings) == 1:
		written.seenBy.possible = s.siblings[0].seenBy.possible
		fallthrough
	default:
		s.unchanged.doubt()
	}
	s.siblings = nil
	return []state{s.with(written)}
}

// replaced gives the states after a write that need not take all values away. A causal one takes those that its version has seen.
func (s state) replaced(o *op, written sibling) (all []state) {
	kept := [][]sibling{nil}
	for _, old := range s.siblings {
		var longer [][]sibling
		for _, gone := range o.takesAway(old) {
			for _, some := range kept {
				if !gone {
					some = append(slices.Clone(some), old)
				}
				longer = append(longer, some)
			}
		}
		kept = longer
	}
	seen := func(old sibling) bool { return old.seenBy.sure&o.basis != 0 }
	for _, some := range kept {
		changes := written.kind != absent || len(some) < len(s.siblings) || slices.ContainsFunc(s.siblings, seen)
		next := s
		next.siblings = some
		next.unchanged.doubt()
		if changes && o.half != replacing {
			next.unchanged = witnesses{}
		}
		all = append(all, next.with(written))
	}
	return all
}

// takesAway gives the answers that are allowed to the question whether a write removes a sibling.
func (o *op) takesAway(old sibling) []bool {
	switch {
	case o.half == arriving, slices.Contains(o.spares, old.text):
		return []bool{true, false}
	case o.class == plainWrite:
		return []bool{true}
	case o.half == adding:
		old.seenBy.doubt()
	}
	return old.seenBy.include(o.basis)
}

// with adds a sibling, unless that is a delete.
func (s state) with(written sibling) state {
	if written.kind != absent {
		s.siblings = append(slices.Clone(s.siblings), written)
		slices.SortFunc(s.siblings, func(a, b sibling) int { return strings.Compare(a.text, b.text) })
	}
	return s
}

// reusesVersion reports whether an op was told a version for this value that is covered by one from before the value
// was written. A condition on the older version would overwrite what its caller has never seen.
func (s state) reusesVersion(o *op) bool {
	return len(s.siblings) > 0 && o.coveredBy&s.past&^s.unchanged.possible != 0
}

// witnessedBy notes that an op has told its caller the version of this state.
func (s state) witnessedBy(m marks) state {
	if m == 0 {
		return s
	}
	s.unchanged.add(m)
	if s.expired {
		s.unchanged.sure &^= m
	}
	s.siblings = slices.Clone(s.siblings)
	for i := range s.siblings {
		s.siblings[i].seenBy.add(m)
	}
	return s
}

// A sight is what an op has been shown of the value that it met. Each part is nil if the op does not tell it.
type sight struct {
	content  *content
	expiry   *window
	siblings *[]string // the sorted texts of all plain values
}

func (saw sight) fits(s state, met value) bool {
	return (saw.content == nil || *saw.content == met.content) &&
		(saw.expiry == nil || saw.expiry.agrees(met.expiry)) &&
		(saw.siblings == nil || slices.Equal(*saw.siblings, s.plainTexts()))
}

func (s state) plainTexts() (texts []string) {
	for _, sibling := range s.siblings {
		if sibling.kind == plain {
			texts = append(texts, sibling.text)
		}
	}
	return texts
}
