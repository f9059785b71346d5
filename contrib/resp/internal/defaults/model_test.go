//go:build system || invariants

package defaults

import (
	"hash/maphash"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
)

// marks is a set of ops with one bit per op. An op gets a bit only if another op refers to it.
type marks uint64

// origin is the bit for the state before the first op, in which the key has the zero Version.
const origin marks = 1

// witnesses is a set of ops whose returned versions are still valid.
//
// The manual does not specify whether a write that keeps the content changes the version. After such a write, the
// ops remain in the possible set but leave the sure set.
type witnesses struct{ sure, possible marks }

func (w *witnesses) add(m marks) { w.sure, w.possible = w.sure|m, w.possible|m }
func (w *witnesses) doubt()      { w.sure = 0 }

// include returns every permitted answer to whether the op m is in w.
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

// A state is the model's view of a key after a sequence of ops.
type state struct {
	siblings []sibling // sorted by their content; only causal writes make more than one
	facts
}

// facts is the part of a state that can be compared with ==.
type facts struct {
	unchanged witnesses     // the ops since which the key has not been written
	now       time.Duration // the earliest time at which the last op can have taken effect
	past      marks         // the ops so far
	// causalWriters holds the causal puts so far, whose versions need not cover all siblings.
	causalWriters marks

	// expired is set if a value has expired and no write has replaced it. Unless the key also has a live value, its
	// version then need not match any condition.
	expired bool
	// expiredSeenBy holds the ops whose versions cover all such values.
	expiredSeenBy marks

	preview preview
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

// step returns all states that o can lead to, given its recorded result. It returns nil if o cannot come next.
func (s state) step(o *op) (next []state) {
	if s.past&o.follows != o.follows || s.past&o.precedes != 0 || s.now > o.end || s.preview.isOverdue(o) {
		return nil
	}
	s.past |= o.mark
	if slices.ContainsFunc(o.excuses, func(passes func(state) bool) bool { return passes(s) }) {
		next = append(next, s)
	}
	s.now = max(s.now, o.start)
	for _, aged := range s.aged(o.end) {
		next = append(next, aged.applyOrPreview(o)...)
	}
	return next
}

// aged returns the states that expiry can produce by the given time. None contains a value that had to expire
// before s.now.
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
		seenBy := s.siblings[i].seenBy.sure
		if s.expired {
			seenBy &= s.expiredSeenBy
		}
		s.expired, s.expiredSeenBy = true, seenBy
		s.siblings, s.now = slices.Delete(slices.Clone(s.siblings), i, i+1), max(s.now, expiry.from)
		s.unchanged.doubt()
		if len(s.siblings) == 0 {
			s.unchanged = witnesses{}
		}
		all = append(all, s.agedFrom(i, by)...)
	}
	return all
}

// apply is like step, but assumes that no value expires.
func (s state) apply(o *op) (next []state) {
	for _, met := range s.shown() {
		for _, rule := range s.rulesOf(o) {
			e := rule(o, met)
			if e.refusesSiblings && len(s.siblings) > 1 {
				e = answers(wrongType)
			}
			fits := e.writes
			if o.outcome == answered {
				fits = e.answer == o.answer && o.saw.fits(s, met)
			}
			if !fits {
				continue
			}
			for _, after := range s.after(o, met, e) {
				if o.half != replacing && after.reusesVersion(o) {
					continue
				}
				if o.class == causalWrite {
					next = append(next, after.witnessedByCausalWriter(o))
				} else {
					next = append(next, after.witnessedBy(o.mark))
				}
			}
		}
	}
	return next
}

// shown returns the values that a call may see. Any sibling may win, because the model does not know their
// timestamps.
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

// rulesOf returns the rules that may apply to o: o.rule if its version condition may hold, and o.ifChanged if it
// may fail.
func (s state) rulesOf(o *op) (rules []rule) {
	if o.ifChanged == nil {
		return []rule{o.rule}
	}
	for _, unchanged := range s.unchanged.include(o.basis) {
		if !unchanged {
			rules = append(rules, o.ifChanged)
		} else if !s.hidesSiblingFrom(o.basis) {
			rules = append(rules, o.rule)
		}
	}
	return rules
}

// after returns the states that can result from the effect e.
func (s state) after(o *op, met value, e effect) []state {
	if !e.writes {
		return []state{s}
	}
	if o.class != causalWrite || s.expiredSeenBy&o.basis != 0 {
		s.expired, s.expiredSeenBy = false, 0
	}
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

// replaced returns the possible states after a write that may leave siblings. A causal write removes the values
// that its version covers.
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

// takesAway returns every permitted answer to whether the write o removes the given sibling.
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

// with returns s with the sibling added. A delete adds nothing.
func (s state) with(written sibling) state {
	if written.kind != absent {
		s.siblings = append(slices.Clone(s.siblings), written)
		slices.SortFunc(s.siblings, func(a, b sibling) int { return strings.Compare(a.text, b.text) })
	}
	return s
}

// reusesVersion reports whether the version that o returned is covered by a version from before the current value
// was written. A write conditional on the older version could then overwrite a value that its caller never saw.
func (s state) reusesVersion(o *op) bool {
	return len(s.siblings) > 0 && o.coveredBy&s.past&^s.unchanged.possible != 0
}

// witnessedBy records that the op m returned the version of this state.
func (s state) witnessedBy(m marks) state {
	if m == 0 {
		return s
	}
	s.unchanged.add(m)
	if s.expired {
		s.expiredSeenBy |= m
	}
	if s.expired && len(s.siblings) == 0 {
		s.unchanged.sure &^= m
	}
	s.siblings = slices.Clone(s.siblings)
	for i := range s.siblings {
		s.siblings[i].seenBy.add(m)
	}
	return s
}

// witnessedByCausalWriter records the version that the causal write o returned. It covers the written value, and
// otherwise only what the writer had seen before.
func (s state) witnessedByCausalWriter(o *op) state {
	if o.mark == 0 || o.version.Equal(kvstore.Version{}) {
		return s
	}
	s.causalWriters |= o.mark
	s.unchanged.possible |= o.mark
	s.siblings = slices.Clone(s.siblings)
	for i := range s.siblings {
		old := &s.siblings[i]
		isOwn := old.kind == plain && old.text == o.text
		if isOwn || old.seenBy.possible&o.basis != 0 {
			old.seenBy.possible |= o.mark
		}
		// A value that the version names only by its dot stays if the next write's coordinator lacks it.
		if isOwn && o.version.Clock().Own.IsZero() {
			old.seenBy.add(o.mark)
		}
	}
	return s
}

// hidesSiblingFrom reports whether m is a causal put whose caller has not seen all of the key's values.
func (s state) hidesSiblingFrom(m marks) bool {
	isUnseen := func(v sibling) bool { return v.seenBy.possible&m == 0 }
	return s.causalWriters&m != 0 && slices.ContainsFunc(s.siblings, isUnseen)
}

// A sight is what an op observed of the key's value. A field is nil if the op does not report it.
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
