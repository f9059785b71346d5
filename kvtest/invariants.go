package kvtest

import (
	"sync"

	"example.com/kvstore/internal/base/invariants"
)

// reportInvariantViolations has a failed check of package invariants fail the test, so that the run tells its seed and replay,
// which a panic would not. Only the first failure of each rule is told, since the others tend to follow from it.
func (c *Cluster) reportInvariantViolations() (restore func()) {
	var reported sync.Map
	return invariants.InsteadOfPanic(func(v invariants.Violation) {
		if _, again := reported.LoadOrStore(v.Rule, nil); !again {
			c.T.Errorf("seed %d, at %v: %v", c.Seed, c.Now(), v)
		}
	})
}
