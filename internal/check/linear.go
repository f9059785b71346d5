package check

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"
)

// LinearizabilityViolations checks that each call on a key appears to take effect at one instant between its start and its
// end (K4). Racing writers have no such guarantee, so only keys with a single writer are checked. That client must
// make last-writer-wins writes with overlapping quorums, one at a time. After a write of unknown outcome, it must
// read the key before writing again.
//
// Unlike QuorumMonotonicityViolations, this check compares only values, not versions. A write of unknown outcome may take
// effect once at any time after its start, or never.
func LinearizabilityViolations(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		if !hasSingleWriter(ops) {
			continue
		}
		if s := newLinearizationSearch(ops); !s.canLinearizeRest(nil) {
			why := "in no order of the calls; the last write before it was " + s.writeBeforeStuck
			violations = append(violations, Violation{"K4", *s.stuck, why})
		}
	}
	return violations
}

// hasSingleWriter reports whether one client made all writes in ops, one at a time, as last-writer-wins writes with
// overlapping quorums. After a write of unknown outcome, the client must have read the key before writing again.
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
		case o.Replaces != nil, o.renewedExpiry != nil, !o.Strict, outcomeUnknown,
			last != nil && (o.Client != last.Client || o.Start < last.End):
			return false
		default:
			last = o
			outcomeUnknown = o.Outcome == Unknown
		}
	}
	return last != nil
}

// A linearizationSearch looks for a valid sequential order of one key's calls, by Wing and Gong's backtracking
// algorithm. It picks each next call by these rules:
//   - The call must have begun before any other remaining call ended.
//   - Reads of the current value go first, because they change nothing.
//   - If a remaining read returned the current value, that value may be overwritten only if a remaining Put
//     restores it.
type linearizationSearch struct {
	// ops holds the key's calls, sorted by start time. A call of unknown outcome has an infinite end time, because
	// it may take effect at any later time or not at all.
	ops  []Op
	done []bool
	// remaining is the number of successful calls that the search has yet to place in the order.
	remaining int
	// pendingReads counts the remaining reads of each value.
	pendingReads map[string]int
	// pendingPuts counts the remaining writes of each value.
	pendingPuts map[string]int
	// deadEnds is the set of search states that have already been explored.
	deadEnds map[string]bool

	// minRemaining is the smallest number of calls that the search has ever had left to place in the order. It is
	// kept for the error message.
	minRemaining int
	// stuck is a call that could not be ordered at the furthest point that the search reached.
	stuck *Op
	// writeBeforeStuck describes the last write that the search placed before it got stuck. It is kept for the
	// error message.
	writeBeforeStuck string
}

const never = time.Duration(math.MaxInt64)

func newLinearizationSearch(ops []Op) *linearizationSearch {
	s := &linearizationSearch{
		pendingReads:     map[string]int{},
		pendingPuts:      map[string]int{},
		deadEnds:         map[string]bool{},
		minRemaining:     math.MaxInt,
		writeBeforeStuck: "none",
	}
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
				// No read saw the value, so assume that the write never took effect.
				continue
			}
			// No read saw this Put's value, so the Put matters only because its expiry would leave the key absent.
			// Treat the Put as an optional delete that takes effect no earlier than the expiry time.
			o.Start = max(o.Start, o.earliestExpiry())
			o.End = never
			o.Kind = Delete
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

// canLinearizeRest reports whether the remaining calls can be ordered after lastWrite, which is nil before the first write.
func (s *linearizationSearch) canLinearizeRest(lastWrite *Op) bool {
	taken := s.linearizeReadsAfter(lastWrite)
	if s.remaining == 0 {
		return true
	}
	next := s.opsThatMayComeNext()
	s.recordFurthestPoint(next, lastWrite)
	mayOverwrite := lastWrite == nil || lastWrite.Kind == Delete || s.pendingReads[string(lastWrite.Value)] == 0 || s.pendingPuts[string(lastWrite.Value)] > 0
	if state := s.memoizationKey(lastWrite); !s.deadEnds[state] && mayOverwrite {
		s.deadEnds[state] = true
		deleted := false
		for _, i := range next {
			o := &s.ops[i]
			if o.Kind == Get || (deleted && o.Kind == Delete && o.End == never) {
				// Skip reads, which were handled above. Deletes of unknown outcome are interchangeable, so try only
				// the first.
				continue
			}
			deleted = deleted || (o.Kind == Delete && o.End == never)
			s.apply(i)
			if s.canLinearizeRest(o) {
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

// linearizeReadsAfter applies every read that can directly follow lastWrite, and returns their indexes.
func (s *linearizationSearch) linearizeReadsAfter(lastWrite *Op) (taken []int) {
	for {
		before := len(taken)
		for _, i := range s.opsThatMayComeNext() {
			if o := &s.ops[i]; o.Kind == Get && o.isValidReadAfter(lastWrite) {
				s.apply(i)
				taken = append(taken, i)
			}
		}
		if len(taken) == before {
			return taken
		}
	}
}

// isValidReadAfter reports whether the result of the Get o is consistent with lastWrite being the most recent write.
func (o *Op) isValidReadAfter(lastWrite *Op) bool {
	if lastWrite == nil || lastWrite.Kind == Delete {
		return !o.Found
	}
	if !o.Found {
		return lastWrite.MayBeExpired(o.End)
	}
	return bytes.Equal(o.Value, lastWrite.Value)
}

// opsThatMayComeNext returns the indexes of the calls that may take effect next.
func (s *linearizationSearch) opsThatMayComeNext() (next []int) {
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

// recordFurthestPoint remembers the furthest point that the search has reached, for the error message.
func (s *linearizationSearch) recordFurthestPoint(next []int, last *Op) {
	if s.remaining >= s.minRemaining {
		return
	}
	s.minRemaining = s.remaining
	s.stuck = &s.ops[slices.MinFunc(next, func(i, j int) int { return cmp.Compare(s.ops[i].End, s.ops[j].End) })]
	if last != nil {
		s.writeBeforeStuck = fmt.Sprint(*last)
	}
}

// memoizationKey encodes the set of applied calls and the current value, which together determine the rest of the search.
func (s *linearizationSearch) memoizationKey(last *Op) string {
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

func (s *linearizationSearch) apply(opIndex int) { s.setDone(opIndex, true) }
func (s *linearizationSearch) undo(opIndex int)  { s.setDone(opIndex, false) }

func (s *linearizationSearch) setDone(opIndex int, done bool) {
	by := 1
	if done {
		by = -1
	}
	s.done[opIndex] = done
	o := &s.ops[opIndex]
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
