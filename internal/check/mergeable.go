package check

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/redishash"
)

// A CRDTChange is one call that changed a counter, a set or a map.
type CRDTChange struct {
	Key        string
	Mutation   crdt.Mutation
	Start, End time.Duration
	Outcome    Outcome
	Err        string
}

// String describes the change in one line.
func (c CRDTChange) String() string {
	what := ""
	switch m := c.Mutation; {
	case m.Remove:
		what = "removed"
	case m.Kind == crdt.CounterKind || m.Field.Kind == crdt.CounterKind:
		what = fmt.Sprintf("counted %+d", m.Delta)
	case m.Kind == crdt.SetKind || m.Field.Kind == crdt.SetKind:
		what = fmt.Sprintf("added %q, removed %q", m.Add, m.Drop)
	default:
		what = fmt.Sprintf("put %s", abbreviateValue(m.Value))
	}
	return fmt.Sprintf("%v-%v %s %q %s: %v", c.Start, c.End, group.Quote(c.Key), c.Mutation.Field.Name, what, c.Outcome)
}

// CRDTViolations checks the final states of CRDTs, read after all faults and calls have ended. A counter must
// include every acknowledged change and no change that was reported as not applied, and must count each request ID
// once. A set or register must reflect its last change. Violations have the rule ID "K9".
//
// CRDTViolations skips removed map fields and the keys for which deleted(key) is true. The callback must return true
// for keys that were deleted, overwritten or expired. It also skips a name that was changed both by Map.Put or
// Map.Delete and as a counter or register.
func CRDTViolations(changes []CRDTChange, final map[string]crdt.State, deleted func(key string) bool) []Violation {
	type keyAndField struct {
		key   string
		field crdt.Field
	}
	places := map[keyAndField][]CRDTChange{}
	var order []keyAndField
	removed := map[keyAndField]bool{}
	for _, c := range changes {
		p := keyAndField{c.Key, c.Mutation.Field}
		if places[p] == nil {
			order = append(order, p)
		}
		places[p] = append(places[p], c)
		removed[p] = removed[p] || c.Mutation.Remove
	}
	isChanged := func(p keyAndField, kind crdt.Kind) bool {
		p.field.Kind = kind
		return places[p] != nil
	}
	var violations []Violation
	for _, p := range order {
		if removed[p] || deleted(p.key) {
			continue
		}
		isMixed := isChanged(p, crdt.ScalarKind) && (isChanged(p, crdt.CounterKind) || isChanged(p, crdt.RegisterKind))
		if isMixed && p.field.Kind != crdt.SetKind {
			continue
		}
		s := final[p.key]
		kind := places[p][0].Mutation.Kind
		if p.field != (crdt.Field{}) {
			s, _ = s.Field(p.field)
			kind = p.field.Kind
		}
		why := ""
		switch kind {
		case crdt.CounterKind:
			why = checkCounter(places[p], s)
		case crdt.SetKind:
			why = checkSet(places[p], s)
		case crdt.RegisterKind:
			why = checkRegister(places[p], s.Values())
		case crdt.ScalarKind:
			why = checkScalar(places[p], final[p.key], p.field.Name)
		}
		if why != "" {
			violations = append(violations, Violation{"K9", Op{Key: p.key}, why})
		}
	}
	return violations
}

// checkCounter returns why the changes cannot have produced the counter's value, or "" if they can.
func checkCounter(changes []CRDTChange, s crdt.State) (violation string) {
	type counterIncrement struct {
		delta   int64
		applied bool
	}
	requests := map[string]counterIncrement{}
	var minCount, maxCount int64
	count := func(delta int64, applied bool) {
		if applied || delta < 0 {
			minCount += delta
		}
		if applied || delta > 0 {
			maxCount += delta
		}
	}
	for _, c := range changes {
		switch id := c.Mutation.Request; {
		case c.Outcome == NotApplied:
		case id == "":
			count(c.Mutation.Delta, c.Outcome == Applied)
		default:
			requests[id] = counterIncrement{c.Mutation.Delta, requests[id].applied || c.Outcome == Applied}
		}
	}
	for _, r := range requests {
		count(r.delta, r.applied)
	}
	n, err := s.Count()
	if err != nil || n < minCount || n > maxCount {
		return fmt.Sprintf("a count of %d (%v), where acknowledged calls and those of unknown outcome make %d to %d",
			n, err, minCount, maxCount)
	}
	return ""
}

// checkSet describes an element that is wrongly present in or missing from the set, or returns "".
func checkSet(changes []CRDTChange, s crdt.State) (violation string) {
	elements := map[string]bool{}
	for _, c := range changes {
		for _, e := range append(slices.Clone(c.Mutation.Add), c.Mutation.Drop...) {
			elements[e] = true
		}
	}
	for _, e := range slices.Sorted(maps.Keys(elements)) {
		adds := func(c *CRDTChange) bool { return slices.Contains(c.Mutation.Add, e) }
		drops := func(c *CRDTChange) bool { return !adds(c) && slices.Contains(c.Mutation.Drop, e) }
		switch {
		case !s.Contains(e) && definitelyHappenedLast(changes, adds, drops):
			return fmt.Sprintf("element %q was added, and nobody removed it later", e)
		case s.Contains(e) && definitelyHappenedLast(changes, drops, adds):
			return fmt.Sprintf("element %q was removed, and nobody added it later", e)
		case s.Contains(e) && !slices.ContainsFunc(changes, func(c CRDTChange) bool { return c.Outcome != NotApplied && adds(&c) }):
			return fmt.Sprintf("element %q was never added", e)
		}
	}
	return ""
}

// definitelyHappenedLast reports whether a change of one kind certainly came after all changes of another kind, such
// as an element's addition after all its removals. isCandidate selects the first kind, and isCompeting the second.
// The later change must have been acknowledged. Changes that were not applied are ignored.
func definitelyHappenedLast(changes []CRDTChange, isCandidate, isCompeting func(*CRDTChange) bool) bool {
	began := time.Duration(-1)
	ended := time.Duration(-1)
	for i := range changes {
		switch c := &changes[i]; {
		case c.Outcome == NotApplied:
		case isCandidate(c) && c.Outcome == Applied:
			began = max(began, c.Start)
		case isCompeting(c) && c.Outcome == Unknown:
			// A change of unknown outcome may take effect at any later time.
			return false
		case isCompeting(c):
			ended = max(ended, c.End)
		}
	}
	return began > ended
}

// checkRegister returns why the changes cannot have produced the register's values, or "" if they can.
func checkRegister(changes []CRDTChange, values [][]byte) (violation string) {
	for _, v := range values {
		if !slices.ContainsFunc(changes, func(c CRDTChange) bool { return c.Outcome != NotApplied && bytes.Equal(c.Mutation.Value, v) }) {
			return fmt.Sprintf("%s was never put", abbreviateValue(v))
		}
	}
	for i := range changes {
		c := &changes[i]
		if definitelyHappenedLast(changes, func(x *CRDTChange) bool { return x == c }, func(x *CRDTChange) bool { return x != c }) &&
			!slices.ContainsFunc(values, func(v []byte) bool { return bytes.Equal(v, c.Mutation.Value) }) {
			return fmt.Sprintf("%s was put last, and is not there", abbreviateValue(c.Mutation.Value))
		}
	}
	return ""
}

// checkScalar is like checkRegister, for a field of hash that was set by Map.Put.
func checkScalar(changes []CRDTChange, hash crdt.State, name string) (violation string) {
	value, err := redishash.FieldValue(hash, name)
	switch {
	case err != nil:
		return err.Error()
	case value == nil:
		return checkRegister(changes, nil)
	}
	return checkRegister(changes, [][]byte{value})
}
