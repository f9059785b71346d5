package sim

import (
	"fmt"
	"testing"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// IsFullRun reports whether simulations should run in full, which the -seeds and -seed flags and KVSTORE_TORTURE=1
// request. Otherwise they run only a sample of their seeds.
func IsFullRun() bool { return effort.Given("seeds", "seed") || effort.Torture() }

// RunFewSeeds runs test with seeds 1 to n if IsFullRun is true, and otherwise only with seed 1. A torture run uses
// 20 times as many seeds.
func RunFewSeeds(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	switch {
	case effort.Torture():
		n *= 20
	case !IsFullRun():
		n = 1
	}
	for seed := uint64(1); seed <= uint64(n); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { test(t, seed) })
	}
}

// RunFewerSeeds is like RunFewSeeds, for scenarios that take about a second per seed. It uses a third of the seeds,
// except in a torture run.
func RunFewerSeeds(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	if !effort.Torture() {
		n = (n + 2) / 3
	}
	RunFewSeeds(t, n, test)
}

// ManySeeds is like kvtest.Seeds, but uses only a quarter of the n seeds unless IsFullRun is true.
func ManySeeds(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	t.Helper()
	if !IsFullRun() {
		n = max(n/4, 1)
	}
	kvtest.Seeds(t, n, test)
}
