package sim

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"example.com/kvstore/kvtest"
)

// Full reports whether simulations are to run in full, because they were asked for: by the
// flags -seeds or -seed, whatever their values, or by KVSTORE_TORTURE=1. Otherwise they are
// some among many tests.
func Full() (full bool) {
	flag.Visit(func(f *flag.Flag) { full = full || f.Name == "seeds" || f.Name == "seed" })
	return full || os.Getenv("KVSTORE_TORTURE") != ""
}

// Long skips a simulation that takes a second or more if it is one among many tests.
func Long(t *testing.T) {
	t.Helper()
	if !Full() {
		t.Skip("a long simulation; runs with -seeds 1")
	}
}

// Few runs a scenario for seeds 1 to n, or for seed 1 alone if it is one among many tests.
func Few(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	switch {
	case os.Getenv("KVSTORE_TORTURE") != "":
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
	if os.Getenv("KVSTORE_TORTURE") == "" {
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
