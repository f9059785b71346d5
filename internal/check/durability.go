package check

import (
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// DurabilityViolations checks that no acknowledged write is lost (checker K1). Under last-writer-wins, a key's
// final read must return the acknowledged write with the highest version, unless a delete or a write of unknown
// outcome has replaced that write. The read may also find nothing if the value has expired. For keys with causal
// writes, see checkCausalDurability.
//
// Every key that was ever written must have a final read that succeeded.
func DurabilityViolations(history, final []Op) []Violation {
	var violations []Violation
	reads := map[string][]Op{}
	for _, o := range final {
		reads[o.Key] = append(reads[o.Key], o)
	}
	for _, ops := range groupByKey(history) {
		contradiction := func(r Op) string { return checkCausalDurability(ops, r) }
		if !hasCausalWrites(ops) {
			s := computeExpectedFinalState(ops)
			contradiction = s.checkFinalRead
		}
		key := ops[0].Key
		answered := false
		for _, r := range reads[key] {
			if r.Outcome != Applied {
				continue
			}
			answered = true
			if why := contradiction(r); why != "" && !tombstoneGCExplainsNotFound(ops, &r) {
				violations = append(violations, Violation{"K1", r, why})
			}
		}
		if !answered {
			violations = append(violations, Violation{"K1", Op{Key: key}, "the key can't be read after everything was healed"})
		}
	}
	return violations
}

// An expectedFinalState describes what a key may contain after all its calls have ended.
type expectedFinalState struct {
	// last is the acknowledged Put with the highest version.
	last Op
	// minVersion is the lowest version that a final read may return.
	minVersion vclock.Dot
	// deletable is true if a delete may have been applied.
	deletable bool
	// unknown is the set of values written by Puts of unknown outcome.
	unknown map[string]bool
	// expiring lists the Puts of unknown outcome that have a TTL.
	expiring []Op
}

func computeExpectedFinalState(ops []Op) expectedFinalState {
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
	s.minVersion = s.last.Version
	for _, d := range ops {
		// If a Put ended before an acknowledged delete began, the delete has the higher version.
		if d.Kind != Delete || d.Outcome != Applied || !d.Strict {
			continue
		}
		for _, o := range ops {
			if o.Kind == Put && o.Outcome == Applied && o.Strict && o.End < d.Start {
				s.minVersion = maxDot(s.minVersion, nextDot(o.Version))
			}
		}
	}
	return s
}

// checkFinalRead returns why the result of the final read r is impossible, or "" if it is possible.
func (s *expectedFinalState) checkFinalRead(r Op) (violation string) {
	switch {
	case r.Version.Less(s.minVersion):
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

// mayHaveExpired reports whether TTL expiry can explain why the final read r found no value.
func (s *expectedFinalState) mayHaveExpired(r Op) bool {
	if r.Version == s.last.Version {
		return s.last.MayBeExpired(r.End)
	}
	if r.Version.Strong() && s.last.MayBeExpired(r.End) {
		// The read's version matches no Put, but expiry can still explain it. A Paxos call that finds an expired
		// value replaces it with a tombstone, which has a new version.
		return true
	}
	return slices.ContainsFunc(s.expiring, func(o Op) bool { return o.MayBeExpired(r.End) })
}
