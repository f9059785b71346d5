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

// Check panics with a Violation unless the rule holds, or a test has asked for something else.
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

// Tolerate has violations ignored until resume is called, unless they are observed. It is for tests that break a rule on purpose.
func Tolerate() (resume func()) {
	tolerated.Add(1)
	return func() { tolerated.Add(-1) }
}

// InsteadOfPanic hands the violations that are neither observed nor tolerated to report, until restore is called. Of tests
// that ask for that at the same time, the first one gets them all.
func InsteadOfPanic(report func(Violation)) (restore func()) {
	fallback.CompareAndSwap(nil, &report)
	return func() { fallback.CompareAndSwap(&report, nil) }
}

// Observe hands all violations in the process to report until restore is called, and lets the code go on after them.
// A test can so require that a check notices a rule that it has switched off.
// Report may be called from any goroutine, and with any lock held.
func Observe(report func(Violation)) (restore func()) {
	before := observer.Swap(&report)
	return func() { observer.Store(before) }
}
