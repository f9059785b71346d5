package kvtest

import (
	"sync"

	"example.com/kvstore/internal/base/invariants"
)

// reportBrokenRules has a failed check of package invariants fail the test, so that the run tells its seed and replay,
// which a panic would not. Only the first failure of each rule is told, since the others tend to follow from it.
func (c *Cluster) reportBrokenRules() (restore func()) {
	var told sync.Map
	return invariants.InsteadOfPanic(func(v invariants.Violation) {
		if _, again := told.LoadOrStore(v.Rule, nil); !again {
			c.T.Errorf("seed %d, at %v: %v", c.Seed, c.Now(), v)
		}
	})
}
