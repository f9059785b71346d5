package check

import "fmt"

// RejectedWriteViolations finds the reads that returned the value of a rejected Put, that is, a Put with the
// outcome NotApplied (checker K7). It ignores a value that another Put may have written to the same key.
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
