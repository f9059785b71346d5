package lsm

import (
	"testing"

	"example.com/kvstore/internal/test/effort"
)

// torture enables the long versions of the tests.
var torture = effort.IsTortureRun()

// thorough enables the versions of the tests that CI runs.
var thorough = effort.IsThoroughRun()

// sized selects the size of a test. It returns its first argument under KVSTORE_TORTURE, its second under
// KVSTORE_THOROUGH, and its third otherwise.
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
