package check

import (
	"fmt"

	"example.com/kvstore/vclock"
)

// IntegrityViolations checks that reads return only genuine, unexpired values (K6). A value is genuine if it was
// written to the same key by a call that began before the read ended. It also checks that no two writes have the
// same ID, called a dot (I6).
func IntegrityViolations(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		wrote := map[string]Op{}
		gone := latestExpiryByValue(ops)
		for _, o := range ops {
			if first, again := wrote[string(o.Value)]; o.Kind == Put && (!again || o.Start < first.Start) {
				wrote[string(o.Value)] = o
			}
		}
		named := map[vclock.Dot]versionedValue{}
		for _, o := range ops {
			if o.Kind == Get {
				for _, value := range o.returnedValues() {
					w, ok := wrote[string(value)]
					switch {
					case !ok && IsIntactTestValue(o.Key, value):
						violations = append(violations, Violation{"K6", o, "an intact value that nobody wrote"})
					case !ok:
						violations = append(violations, Violation{"K6", o, "a value that nobody wrote to this key"})
					case w.Start > o.End:
						violations = append(violations, Violation{"K6", o, fmt.Sprintf("read before it was written: %v", w)})
					case gone[string(value)] < o.Start:
						violations = append(violations, Violation{"K6", o, fmt.Sprintf("read after it had expired: %v", w)})
					}
				}
			}
			for _, n := range versionedValues(o) {
				first, again := named[n.dot]
				switch {
				case !again:
					named[n.dot] = n
				case string(first.value) != string(n.value) || (first.op.Kind == Put && o.Kind == Put):
					violations = append(violations, Violation{"K6", o, fmt.Sprintf("the same version as %v", first.op)})
				}
			}
		}
	}
	return violations
}

// A versionedValue is a value together with the dot (write ID) that an operation reported for it.
type versionedValue struct {
	dot   vclock.Dot
	value []byte
	op    Op
}

// versionedValues returns the values that o wrote or read, each with its dot (write ID). It skips values whose dot
// is unknown, which happens when a read returns a single causally written value.
func versionedValues(o Op) []versionedValue {
	var all []versionedValue
	for _, s := range o.Siblings {
		all = append(all, versionedValue{s.Dot, s.Value, o})
	}
	plain := len(o.Seen.Past.V) == 0
	readsPlainValue := o.Kind == Get && o.Found && plain && len(all) == 0
	if o.Outcome == Applied && !o.Version.IsZero() && (o.Kind == Put || readsPlainValue) {
		all = append(all, versionedValue{o.Version, o.Value, o})
	}
	return all
}
