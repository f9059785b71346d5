package sim

import (
	"fmt"
	"testing"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// ShouldRunAllSeeds reports whether simulations should run all their seeds rather than a sample. The flags -kvtest.seeds and -kvtest.seed
// request that, as does KVTEST_SIZE=torture.
func ShouldRunAllSeeds() bool { return effort.IsAnyFlagSet("seeds", "seed") || effort.IsTortureRun() }

// RunFewSeeds runs test once per seed. A plain "go test" uses only seed 1. If the flag -kvtest.seeds or -kvtest.seed is given,
// with any value, it uses seeds 1 to n. With KVTEST_SIZE=torture it uses seeds 1 to 20*n.
func RunFewSeeds(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	switch {
	case effort.IsTortureRun():
		n *= 20
	case !ShouldRunAllSeeds():
		n = 1
	}
	for seed := uint64(1); seed <= uint64(n); seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { test(t, seed) })
	}
}

// RunSeedsOfSlowTest is like RunFewSeeds, for slow scenarios that take about a second per seed. It divides n by 3,
// unless KVTEST_SIZE is torture.
func RunSeedsOfSlowTest(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	if !effort.IsTortureRun() {
		n = (n + 2) / 3
	}
	RunFewSeeds(t, n, test)
}

// ManySeeds runs test once per seed through kvtest.Seeds. A plain "go test" uses only a quarter of the n seeds.
func ManySeeds(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	t.Helper()
	if !ShouldRunAllSeeds() {
		n = max(n/4, 1)
	}
	kvtest.Seeds(t, n, test)
}
