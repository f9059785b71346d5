package check

import (
	"fmt"
	"slices"

	"example.com/kvstore/vclock"
)

// ConditionalWriteViolations finds conditional writes that succeeded although their condition was false, and Touch
// calls that succeeded although the key had no value (checker K10). It looks only for a single call that
// contradicts the success. Searching all orders of the calls would find more violations, but cost more.
func ConditionalWriteViolations(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		if !slices.ContainsFunc(ops, func(o Op) bool { return o.IfAbsent || o.IfUnchanged != nil || o.Kind == Touch }) {
			continue
		}
		writes := slices.DeleteFunc(applyTTLRenewals(ops), func(o Op) bool { return o.Kind == Get || o.Outcome == NotApplied })
		for i := range writes {
			if why := writes[i].describeConditionViolation(writes); why != "" {
				violations = append(violations, Violation{"K10", writes[i], why})
			}
		}
		for _, o := range ops {
			mayBeFound := func(p Op) bool { return p.mayHaveWrittenRenewedValue(writes, &o) }
			if o.Kind == Touch && o.Outcome == Applied && !slices.ContainsFunc(writes, mayBeFound) {
				violations = append(violations, Violation{"K10", o, "there was no value to renew"})
			}
		}
	}
	return violations
}

// describeConditionViolation looks for proof that the write o succeeded although its IfAbsent or IfUnchanged
// condition was false. It returns a description of the proof, or "" if it finds none. o must point to an element of
// writes.
func (o *Op) describeConditionViolation(writes []Op) string {
	for i := range writes {
		p := &writes[i]
		if p == o || o.Outcome != Applied || p.Outcome != Applied || !p.Strict {
			continue
		}
		switch v := o.IfUnchanged; {
		case o.IfAbsent || (v != nil && v.Max().IsZero()):
			earlier := p.ackedBefore(o) || (p.Strong && o.Kind == Put && p.Version.Less(o.Version))
			if p.Kind == Put && earlier && !p.mayBeDeletedOrExpiredBefore(writes, o) {
				return fmt.Sprintf("the key had a value: %v", p)
			}
		case v == nil:
		case p.IfUnchanged != nil && p.IfUnchanged.Equal(*v):
			return fmt.Sprintf("the same version was replaced by %v", p)
		case p.Kind == Put && p.ackedBefore(o) && !v.Contains(p.Version):
			return fmt.Sprintf("the key had been changed by %v", p)
		case p.Kind == Delete && p.ackedBefore(o) && p.definitelyDeletes(writes, v.Max()):
			return fmt.Sprintf("the key had been deleted by %v", p)
		}
	}
	return ""
}

// definitelyDeletes reports whether the acknowledged delete o is certain to have come after the Put that wrote
// version.
func (o *Op) definitelyDeletes(writes []Op, version vclock.Dot) bool {
	return slices.ContainsFunc(writes, func(p Op) bool { return p.Kind == Put && p.Version == version && o.definitelyReplaces(&p) })
}

// definitelyReplaces reports whether the write o is certain to have replaced the Put p.
func (o *Op) definitelyReplaces(p *Op) bool {
	return o.Outcome == Applied && o.Strict && p.Strict && p.ackedBefore(o) && (o.Replaces == nil || o.Replaces.Contains(p.Version))
}

// mayBeDeletedOrExpiredBefore reports whether the key may have been deleted or expired between the Put o and nextWrite.
func (o *Op) mayBeDeletedOrExpiredBefore(writes []Op, nextWrite *Op) bool {
	for i := range writes {
		w := &writes[i]
		if w != nextWrite && !nextWrite.ackedBefore(w) && !w.ackedBefore(o) && (w.Kind == Delete || w.MayBeExpired(nextWrite.End)) {
			return true
		}
	}
	return false
}

// mayHaveWrittenRenewedValue reports whether o is a Put whose value may have been current when the given Touch call
// renewed the key's TTL.
func (o *Op) mayHaveWrittenRenewedValue(writes []Op, touch *Op) bool {
	return o.Kind == Put && !touch.ackedBefore(o) &&
		!slices.ContainsFunc(writes, func(w Op) bool { return w.ackedBefore(touch) && w.definitelyReplaces(o) })
}
