package check

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"
)

// Linearizability is K4: each call of a key seems to take effect at one point between its
// start and its end. What racing writers store is no register, so that only keys with
// one writer are judged: all writes are plain, strict, of one client, one after the other,
// and after an unknown outcome it has read the key before it writes again.
//
// It is decided by values alone, where K2 looks at versions. A write with an unknown outcome
// takes effect once, at any time after its start, or never.
func Linearizability(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		if !hasSingleWriter(ops) {
			continue
		}
		if s := newSearch(ops); !s.run(nil) {
			violations = append(violations, Violation{"K4", *s.stuck, "in no order of the calls; the last write before it was " + s.writeBeforeStuck})
		}
	}
	return violations
}

// hasSingleWriter reports whether the calls of a key are those of a register with one writer.
func hasSingleWriter(ops []Op) bool {
	ops = slices.Clone(ops)
	slices.SortStableFunc(ops, func(a, b Op) int { return cmp.Compare(a.Start, b.Start) })
	var last *Op // the latest write
	outcomeUnknown := false
	for i := range ops {
		switch o := &ops[i]; {
		case o.Kind == Get:
			if last != nil && o.Client == last.Client && o.Strict && o.Outcome == Applied && o.Start >= last.End {
				outcomeUnknown = false
			}
		case o.Replaces != nil, o.renewed != nil, !o.Strict, outcomeUnknown, last != nil && (o.Client != last.Client || o.Start < last.End):
			return false
		default:
			last = o
			outcomeUnknown = o.Outcome == Unknown
		}
	}
	return last != nil
}

// A linearizationSearch looks for an order in which the calls of one key can have taken effect (Wing and
// Gong). The next one is a call that began before all others had ended. Reads of the
// present value go first, since they change nothing; and nothing may be written over one that
// has still to be read, unless it will be written again.
type linearizationSearch struct {
	ops          []Op // by their start; those that never need to take effect end never
	done         []bool
	remaining    int             // have to take effect
	pendingReads map[string]int  // of a value that was put, still to come
	pendingPuts  map[string]int  // of a value, still to come
	deadEnds     map[string]bool // dead ends

	// The least that was left, the call that was due then, and the write before it.
	minRemaining     int
	stuck            *Op
	writeBeforeStuck string
}

const never = time.Duration(math.MaxInt64)

func newSearch(ops []Op) *linearizationSearch {
	s := &linearizationSearch{pendingReads: map[string]int{}, pendingPuts: map[string]int{}, deadEnds: map[string]bool{}, minRemaining: math.MaxInt, writeBeforeStuck: "none"}
	for _, o := range ops {
		if o.Kind == Get && o.Strict && o.Outcome == Applied && o.Found {
			s.pendingReads[string(o.Value)]++
		}
	}
	for _, o := range ops {
		switch {
		case o.Kind == Get && (!o.Strict || o.Outcome != Applied), o.Outcome == NotApplied:
			continue
		case o.Kind == Put && o.Outcome == Unknown && s.pendingReads[string(o.Value)] == 0:
			if o.TTL == 0 {
				continue // as if it had never taken effect
			}
			// Nobody saw it alive, so it is as good as a delete from its expiry on.
			o.Kind, o.Start, o.End = Delete, max(o.Start, o.earliestExpiry()), never
		case o.Outcome == Unknown:
			o.End = never
		default:
			s.remaining++
		}
		if o.Kind == Put {
			s.pendingPuts[string(o.Value)]++
		}
		s.ops = append(s.ops, o)
	}
	slices.SortStableFunc(s.ops, func(a, b Op) int { return cmp.Compare(a.Start, b.Start) })
	s.done = make([]bool, len(s.ops))
	return s
}

// run reports whether there is an order for the calls that are left, after the write last,
// which is nil before the first one.
func (s *linearizationSearch) run(last *Op) bool {
	taken := s.applyMatchingReads(last)
	if s.remaining == 0 {
		return true
	}
	next := s.candidates()
	s.recordProgress(next, last)
	if state := s.stateKey(last); !s.deadEnds[state] && (last == nil || last.Kind == Delete || s.pendingReads[string(last.Value)] == 0 || s.pendingPuts[string(last.Value)] > 0) {
		s.deadEnds[state] = true
		deleted := false
		for _, i := range next {
			o := &s.ops[i]
			if o.Kind == Get || (deleted && o.Kind == Delete && o.End == never) {
				continue // one such delete is like another
			}
			deleted = deleted || (o.Kind == Delete && o.End == never)
			s.apply(i)
			if s.run(o) {
				return true
			}
			s.undo(i)
		}
	}
	for _, i := range taken {
		s.undo(i)
	}
	return false
}

// applyMatchingReads lets all reads take effect that can after the write last, and gives them.
func (s *linearizationSearch) applyMatchingReads(last *Op) (taken []int) {
	for {
		before := len(taken)
		for _, i := range s.candidates() {
			if o := &s.ops[i]; o.Kind == Get && o.matchesWrite(last) {
				s.apply(i)
				taken = append(taken, i)
			}
		}
		if len(taken) == before {
			return taken
		}
	}
}

// matchesWrite reports whether a Get gives what the write last left.
func (o *Op) matchesWrite(last *Op) bool {
	if last == nil || last.Kind == Delete {
		return !o.Found
	}
	if !o.Found {
		return last.MayBeExpired(o.End)
	}
	return bytes.Equal(o.Value, last.Value)
}

// candidates gives the calls that may be the next one.
func (s *linearizationSearch) candidates() (next []int) {
	end := never
	for i := range s.ops {
		if s.ops[i].Start > end {
			break
		}
		if !s.done[i] {
			end = min(end, s.ops[i].End)
			next = append(next, i)
		}
	}
	return slices.DeleteFunc(next, func(i int) bool { return s.ops[i].Start > end })
}

// recordProgress keeps hold of how far the search came.
func (s *linearizationSearch) recordProgress(next []int, last *Op) {
	if s.remaining >= s.minRemaining {
		return
	}
	s.minRemaining = s.remaining
	s.stuck = &s.ops[slices.MinFunc(next, func(i, j int) int { return cmp.Compare(s.ops[i].End, s.ops[j].End) })]
	if last != nil {
		s.writeBeforeStuck = fmt.Sprint(*last)
	}
}

// stateKey is what the further search depends on.
func (s *linearizationSearch) stateKey(last *Op) string {
	state := make([]byte, 0, len(s.done)+16)
	for _, d := range s.done {
		state = append(state, '0')
		if d {
			state[len(state)-1] = '1'
		}
	}
	if last != nil && last.Kind == Put {
		state = append(fmt.Appendf(state, " %d ", last.earliestExpiry()), last.Value...)
	}
	return string(state)
}

func (s *linearizationSearch) apply(i int) { s.setDone(i, true) }
func (s *linearizationSearch) undo(i int)  { s.setDone(i, false) }

func (s *linearizationSearch) setDone(i int, done bool) {
	by := 1
	if done {
		by = -1
	}
	s.done[i] = done
	o := &s.ops[i]
	if o.End != never {
		s.remaining += by
	}
	if o.Kind == Get && o.Found {
		s.pendingReads[string(o.Value)] += by
	}
	if o.Kind == Put {
		s.pendingPuts[string(o.Value)] += by
	}
}
