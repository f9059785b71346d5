package defences

import "example.com/kvstore/internal/base/invariants"

// Off disables the named rule until restore is called. Invariant checks are expected to fail in the meantime, so
// they do not panic. Off requires the build tag "invariants".
func Off(ruleName string) (restore func()) {
	rule := Switch(ruleName)
	before := *rule
	*rule = false
	resume := invariants.IgnoreViolations()
	return func() {
		resume()
		*rule = before
	}
}
