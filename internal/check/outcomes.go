package check

import "fmt"

// RejectedWriteViolations checks that a value is never read if every Put of it was reported as not applied (K7).
func RejectedWriteViolations(history []Op) []Violation {
	var violations []Violation
	for _, ops := range groupByKey(history) {
		refused := map[string]Op{}
		for _, o := range ops {
			if o.Kind == Put && o.Outcome == NotApplied {
				refused[string(o.Value)] = o
			}
		}
		for _, o := range ops {
			if o.Kind == Put && o.Outcome != NotApplied {
				delete(refused, string(o.Value))
			}
		}
		for _, o := range ops {
			if o.Kind != Get {
				continue
			}
			for _, value := range o.returnedValues() {
				if put, ok := refused[string(value)]; ok {
					violations = append(violations, Violation{"K7", o, fmt.Sprintf("this was not applied: %v", put)})
				}
			}
		}
	}
	return violations
}
