package invariants

import (
	"fmt"
	"sync/atomic"
)

// A Violation is a check that has failed.
type Violation struct {
	Rule string // The name of the rule, as in docs/internals/rules.md.
	Why  string
}

func (v Violation) Error() string { return "invariant " + v.Rule + " is broken: " + v.Why }

var observer atomic.Pointer[func(Violation)]

// Check panics with a Violation unless the rule holds, or a test observes the checks.
func Check(holds bool, rule, format string, args ...any) {
	if holds {
		return
	}
	violation := Violation{Rule: rule, Why: fmt.Sprintf(format, args...)}
	report := observer.Load()
	if report == nil {
		panic(violation)
	}
	(*report)(violation)
}

// Observe hands all violations in the process to report until restore is called, and lets the code go on after them.
// A simulation can so name the seed, and a test can require that a check notices a rule that it has switched off.
// Report may be called from any goroutine, and with any lock held.
func Observe(report func(Violation)) (restore func()) {
	before := observer.Swap(&report)
	return func() { observer.Store(before) }
}
