package defences

import "example.com/kvstore/internal/base/invariants"

// Off switches a rule off until restore is called. Checks are bound to fail meanwhile, and so end no test by a panic.
// It must be called only if Switch gives a rule.
func Off(name string) (restore func()) {
	rule := Switch(name)
	before := *rule
	*rule = false
	resume := invariants.Tolerate()
	return func() {
		resume()
		*rule = before
	}
}
