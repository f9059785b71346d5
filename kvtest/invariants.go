package kvtest

import (
	"sync"

	"example.com/kvstore/internal/base/invariants"
)

// reportInvariantViolations makes a failed invariant check fail the test instead of panicking, so that the seed and
// replay command are printed. Only the first violation of each rule is reported, because later ones usually follow
// from it.
func (c *Cluster) reportInvariantViolations() (restore func()) {
	var reported sync.Map
	return invariants.ReportInsteadOfPanic(func(v invariants.Violation) {
		if _, again := reported.LoadOrStore(v.Rule, nil); !again {
			c.T.Errorf("seed %d, at %v: %v", c.Seed, c.Now(), v)
		}
	})
}
