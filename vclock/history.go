package vclock

import (
	"fmt"
	"slices"
)

// A History is a compact set of the writes (dots) that a version has seen. It contains every dot at or below Floor.
// V is a version vector: each entry also covers all earlier dots of the same actor. The zero History is empty.
//
// Invariant (normal form): V is in strictly ascending order of actors and holds
// no entry at or below Floor. Methods expect and keep it.
//
// Histories are values. No method changes one in place, and results may share V
// with the histories they came from.
type History struct {
	Floor Dot
	V     []Dot
}

// Contains reports whether the history includes the write identified by d.
func (h History) Contains(d Dot) bool {
	if d.Compare(h.Floor) <= 0 {
		return true
	}
	i, ok := h.findActor(d.Actor)
	return ok && d.Stamp <= h.V[i].Stamp
}

// Covers reports whether h contains every dot in g, so that merging g into h would change nothing.
func (h History) Covers(g History) bool {
	if h.Floor.Less(g.Floor) {
		return false
	}
	for _, d := range g.V {
		if !h.Contains(d) {
			return false
		}
	}
	return true
}

// Compare returns the causal order of h relative to g. The histories of two writes that have not seen each other
// are Concurrent.
func (h History) Compare(g History) Order { return causalOrder(h.Covers(g), g.Covers(h)) }

// After reports whether h is a strict superset of g.
func (h History) After(g History) bool { return h.Compare(g) == After }

// Equal reports whether h and g contain the same dots.
func (h History) Equal(g History) bool {
	return h.Floor == g.Floor && slices.Equal(h.V, g.V)
}

// Join returns the union of h and g.
func (h History) Join(g History) History {
	switch {
	case h.Covers(g):
		return h
	case g.Covers(h):
		return g
	}
	j := History{Floor: h.Floor, V: make([]Dot, 0, len(h.V)+len(g.V))}
	if j.Floor.Less(g.Floor) {
		j.Floor = g.Floor
	}
	x, y := h.V, g.V
	for len(x) > 0 || len(y) > 0 {
		var d Dot
		switch {
		case len(y) == 0 || (len(x) > 0 && x[0].Actor < y[0].Actor):
			d = x[0]
			x = x[1:]
		case len(x) == 0 || y[0].Actor < x[0].Actor:
			d = y[0]
			y = y[1:]
		default:
			d = Dot{Stamp: max(x[0].Stamp, y[0].Stamp), Actor: x[0].Actor}
			x = x[1:]
			y = y[1:]
		}
		if j.Floor.Less(d) {
			j.V = append(j.V, d)
		}
	}
	return j
}

// Add returns h extended by d and all earlier dots of d's actor.
func (h History) Add(d Dot) History {
	if len(h.V) == 1 && h.V[0].Actor == d.Actor && h.V[0].Stamp < d.Stamp {
		// This is the fast path for a key with a single writer, such as Paxos.
		return History{h.Floor, []Dot{d}}
	}
	return h.Join(History{V: []Dot{d}})
}

// Retire shortens the version vector by removing the entries at or below gcHorizon. Their writes still count as
// seen, because the result's Floor is raised to cover them.
//
// All replicas must already have every write up to gcHorizon. Otherwise a late write could fall below the new
// Floor, and a merge would drop it as already seen. Writes that have arrived are safe: each is either superseded or
// stored as a sibling.
func (h History) Retire(gcHorizon Dot) (pruned History) {
	floor := h.Floor
	left := 0
	for _, d := range h.V {
		if gcHorizon.Less(d) {
			left++
		} else if floor.Less(d) {
			floor = d
		}
	}
	if left == len(h.V) {
		return h
	}
	r := History{Floor: floor}
	if left > 0 {
		r.V = make([]Dot, 0, left)
	}
	for _, d := range h.V {
		if gcHorizon.Less(d) {
			r.V = append(r.V, d)
		}
	}
	return r
}

// Max returns the greatest dot in h. No write in the history is newer.
func (h History) Max() Dot {
	m := h.Floor
	for _, d := range h.V {
		if m.Less(d) {
			m = d
		}
	}
	return m
}

// String formats h.Floor, followed by the version vector in brackets.
func (h History) String() string { return fmt.Sprintf("%v %v", h.Floor, h.V) }

// findActor returns the index of the actor's entry in the version vector and reports whether the entry exists.
func (h History) findActor(actor uint64) (int, bool) {
	lo, hi := 0, len(h.V)
	for lo < hi {
		m := int(uint(lo+hi) >> 1)
		if h.V[m].Actor < actor {
			lo = m + 1
		} else {
			hi = m
		}
	}
	return lo, lo < len(h.V) && h.V[lo].Actor == actor
}

// Concurrent reports whether h and g each contain a dot that the other lacks.
func (h History) Concurrent(g History) bool { return h.Compare(g) == Concurrent }
