package check

import (
	"fmt"

	"example.com/kvstore/vclock"
)

// Integrity checks that every value read had not expired, and was written to the same key by a call that began
// before the read ended (K6). It also checks that each dot identifies only one write (I6).
func Integrity(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		wrote := map[string]Op{}
		gone := latestExpiryByValue(ops)
		for _, o := range ops {
			if first, again := wrote[string(o.Value)]; o.Kind == Put && (!again || o.Start < first.Start) {
				wrote[string(o.Value)] = o
			}
		}
		named := map[vclock.Dot]dottedValue{}
		for _, o := range ops {
			if o.Kind == Get {
				for _, value := range o.returnedValues() {
					w, ok := wrote[string(value)]
					switch {
					case !ok && IsIntact(o.Key, value):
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
			for _, n := range dottedValues(o) {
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

// A dottedValue is a value together with the dot (write ID) that an operation reported for it.
type dottedValue struct {
	dot   vclock.Dot
	value []byte
	op    Op
}

// dottedValues returns the pairs of dot and value that o reveals. A read that returns a single value from a causal
// write does not reveal that write's dot.
func dottedValues(o Op) []dottedValue {
	var all []dottedValue
	for _, s := range o.Siblings {
		all = append(all, dottedValue{s.Dot, s.Value, o})
	}
	plain := len(o.Seen.Past.V) == 0
	readsPlainValue := o.Kind == Get && o.Found && plain && len(all) == 0
	if o.Outcome == Applied && !o.Version.IsZero() && (o.Kind == Put || readsPlainValue) {
		all = append(all, dottedValue{o.Version, o.Value, o})
	}
	return all
}
