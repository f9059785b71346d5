package check

import (
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// Durability is K1. For plain writes: a final read of a key shows the
// acknowledged write with the highest version, or a later one, which can only
// be of a call whose outcome is unknown, or a delete; or nothing, if that has expired. For keys with causal writes
// see kept.
//
// Every key that was ever written must have a final read that succeeded.
func Durability(history, final []Op) []Violation {
	var violations []Violation
	reads := map[string][]Op{}
	for _, o := range final {
		reads[o.Key] = append(reads[o.Key], o)
	}
	for _, ops := range groupByKey(history) {
		contradiction := func(r Op) string { return checkCausalDurability(ops, r) }
		if !hasCausalWrites(ops) {
			s := computeFinalState(ops)
			contradiction = s.checkFinalRead
		}
		key := ops[0].Key
		answered := false
		for _, r := range reads[key] {
			if r.Outcome != Applied {
				continue
			}
			answered = true
			if why := contradiction(r); why != "" && !purgeExplainsMiss(ops, &r) {
				violations = append(violations, Violation{"K1", r, why})
			}
		}
		if !answered {
			violations = append(violations, Violation{"K1", Op{Key: key}, "the key can't be read after everything was healed"})
		}
	}
	return violations
}

// A expectedFinalState is what the calls of one key leave when all have ended.
type expectedFinalState struct {
	last      Op         // the acknowledged Put with the highest version
	floor     vclock.Dot // no final version is below it
	deletable bool       // some delete was applied, or may have been
	unknown   map[string]bool
	expiring  []Op // the Puts with a TTL and an unknown outcome
}

func computeFinalState(ops []Op) expectedFinalState {
	s := expectedFinalState{unknown: map[string]bool{}}
	for _, o := range ops {
		switch {
		case o.Kind == Put && o.Outcome == Applied:
			if s.last.Version.Less(o.Version) {
				s.last = o
			}
		case o.Kind == Put && o.Outcome == Unknown:
			s.unknown[string(o.Value)] = true
			if o.earliestExpiry() != never {
				s.expiring = append(s.expiring, o)
			}
		case o.Kind == Delete && o.Outcome != NotApplied:
			s.deletable = true
		}
	}
	s.floor = s.last.Version
	for _, d := range ops { // an acknowledged delete is above what ended before it
		if d.Kind != Delete || d.Outcome != Applied || !d.Strict {
			continue
		}
		for _, o := range ops {
			if o.Kind == Put && o.Outcome == Applied && o.Strict && o.End < d.Start {
				s.floor = maxDot(s.floor, nextDot(o.Version))
			}
		}
	}
	return s
}

// checkFinalRead tells why a final read cannot be.
func (s *expectedFinalState) checkFinalRead(r Op) string {
	switch {
	case r.Version.Less(s.floor):
		return fmt.Sprintf("lost: %v, or a delete after it", s.last)
	case r.Found && r.Version == s.last.Version:
		if string(r.Value) != string(s.last.Value) {
			return fmt.Sprintf("another value under the version of %v", s.last)
		}
	case r.Found && !s.unknown[string(r.Value)]:
		return fmt.Sprintf("a value that no call with an unknown outcome wrote, above the last acknowledged %v", s.last)
	case !r.Found && !s.deletable && !s.last.Version.IsZero() && !s.mayHaveExpired(r):
		return fmt.Sprintf("nobody deleted what this wrote: %v", s.last)
	}
	return ""
}

// mayHaveExpired reports whether the write whose version a read has found may have expired.
func (s *expectedFinalState) mayHaveExpired(r Op) bool {
	if r.Version == s.last.Version {
		return s.last.MayBeExpired(r.End)
	}
	if r.Version.Strong() && s.last.MayBeExpired(r.End) { // a strong call deletes what it finds expired
		return true
	}
	return slices.ContainsFunc(s.expiring, func(o Op) bool { return o.MayBeExpired(r.End) })
}
