package lsm

import (
	"testing"

	"example.com/kvstore/internal/test/effort"
)

// torture asks for the long versions of the tests.
var torture = effort.Torture()

// thorough asks for the versions that CI runs.
var thorough = effort.Thorough()

// sized gives the steps or rounds of a test: all there are under KVSTORE_TORTURE, many under
// KVSTORE_THOROUGH, else a few.
func sized[N int | int64 | uint64 | bool](all, many, few N) N {
	switch {
	case torture:
		return all
	case thorough:
		return many
	}
	return few
}

// sweep marks a test in which one caller takes the same steps on many damaged, full or crashed
// disks. The repetition shows the race detector little, so -race -short leaves it out.
func sweep(t *testing.T) {
	t.Helper()
	if raceEnabled && testing.Short() {
		t.Skip("a sweep; runs without -race or without -short")
	}
}
