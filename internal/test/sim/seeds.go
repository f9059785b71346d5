package sim

import (
	"fmt"
	"testing"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// Full reports whether simulations are to run in full, because they were asked for: by the
// flags -seeds or -seed, whatever their values, or by KVSTORE_TORTURE=1. Otherwise they are
// some among many tests.
func Full() bool { return effort.Given("seeds", "seed") || effort.Torture() }

// Few runs a scenario for seeds 1 to n, or for seed 1 alone if it is one among many tests.
func Few(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	switch {
	case effort.Torture():
		n *= 20
	case !Full():
		n = 1
	}
	for seed := uint64(1); seed <= uint64(n); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { test(t, seed) })
	}
}

// Fewer is Few for a scenario of which each seed takes a second: but for torture it has a
// third of the seeds.
func Fewer(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	if !effort.Torture() {
		n = (n + 2) / 3
	}
	Few(t, n, test)
}

// ManySeeds is kvtest.Seeds, with a quarter of the n seeds if it is one among many tests.
func ManySeeds(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	t.Helper()
	if !Full() {
		n = max(n/4, 1)
	}
	kvtest.Seeds(t, n, test)
}
