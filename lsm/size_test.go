package lsm

import (
	"testing"

	"example.com/kvstore/internal/test/effort"
)

// torture enables the long versions of the tests.
var torture = effort.IsTortureRun()

// thorough enables the versions of the tests that CI runs.
var thorough = effort.IsThoroughRun()

// sized returns its first argument in a torture run, its second in a thorough run, and its third otherwise.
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
// disks. The repetition shows the race detector little, so CI's step race leaves it out.
func sweep(t *testing.T) {
	t.Helper()
	effort.SkipInRaceRun(t)
}
