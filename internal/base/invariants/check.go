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

var (
	observer, fallback atomic.Pointer[func(Violation)]
	tolerated          atomic.Int32
)

// Check panics with a Violation unless the given condition is true. Tests can replace the panic with
// IgnoreViolations, ReportInsteadOfPanic or ObserveViolations.
func Check(holds bool, rule, format string, args ...any) {
	if holds {
		return
	}
	violation := Violation{Rule: rule, Why: fmt.Sprintf(format, args...)}
	switch observe, report := observer.Load(), fallback.Load(); {
	case observe != nil:
		(*observe)(violation)
	case tolerated.Load() > 0:
	case report != nil:
		(*report)(violation)
	default:
		panic(violation)
	}
}

// IgnoreViolations makes Check ignore violations until resume is called. A function registered with
// ObserveViolations still receives them. It is for tests that break a rule on purpose.
func IgnoreViolations() (resume func()) {
	tolerated.Add(1)
	return func() { tolerated.Add(-1) }
}

// ReportInsteadOfPanic makes a failed Check call the function report instead of panicking, until restore is called.
// If several tests use it concurrently, the first one receives all violations.
func ReportInsteadOfPanic(report func(Violation)) (restore func()) {
	fallback.CompareAndSwap(nil, &report)
	return func() { fallback.CompareAndSwap(&report, nil) }
}

// ObserveViolations passes all violations in the process to report until restore is called, and lets execution
// continue. A test can use it to verify that a check fails when a safety rule is disabled. report may be called
// from any goroutine, with any lock held.
func ObserveViolations(report func(Violation)) (restore func()) {
	before := observer.Swap(&report)
	return func() { observer.Store(before) }
}
