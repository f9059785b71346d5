package lsm

import (
	"slices"
	"sync"

	"example.com/kvstore/internal/base/invariants"
)

// brokenRules runs f, which breaks a rule on purpose, and returns the rules whose checks failed.
func brokenRules(f func()) (rules []string) {
	var mu sync.Mutex
	restore := invariants.ObserveViolations(func(v invariants.Violation) {
		mu.Lock()
		defer mu.Unlock()
		if !slices.Contains(rules, v.Rule) {
			rules = append(rules, v.Rule)
		}
	})
	defer restore()
	f()
	return rules
}
