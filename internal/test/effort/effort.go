// Package effort tells the project's own tests how much work to do. The variable KVTEST_SIZE selects one of three sizes:
//
//   - quick, the default, skips the long tests and takes samples.
//   - full is what CI runs. It adds the long tests, and has larger inputs.
//   - torture takes hours.
package effort

import (
	"cmp"
	"flag"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

func size() string {
	size := cmp.Or(os.Getenv("KVTEST_SIZE"), "quick")
	if size != "quick" && size != "full" && size != "torture" {
		panic("KVTEST_SIZE is " + size + "; use quick, full or torture")
	}
	return size
}

// IsTortureRun reports whether tests should run in their longest form.
func IsTortureRun() bool { return size() == "torture" }

// IsThoroughRun reports whether tests should use their larger inputs. The race detector and the tag invariants slow
// tests down, so with either of them the size full keeps the small inputs.
func IsThoroughRun() bool {
	return IsTortureRun() || size() == "full" && !Race && !hasTag("invariants")
}

// IsRaceRun reports whether the test was built like CI's step race, with both the race detector and the tag invariants.
func IsRaceRun() bool { return Race && hasTag("invariants") }

// isQuickRun is false if a flag selects seeds, so that the command that replays a failure works at any size.
func isQuickRun() bool { return size() == "quick" && !IsAnyFlagSet("seeds", "seed") }

// ChooseByLevel returns the argument that corresponds to the selected level of test effort.
func ChooseByLevel[T any](plain, thorough, torture T) T {
	switch {
	case IsTortureRun():
		return torture
	case IsThoroughRun():
		return thorough
	}
	return plain
}

// SkipInQuickRun skips the test at the size quick, unless -kvtest.seed or -kvtest.seeds is given. Use it for tests that
// take more than half a second even in their smallest form.
func SkipInQuickRun(t testing.TB) {
	t.Helper()
	if isQuickRun() {
		t.Skip("a long test; runs with KVTEST_SIZE=full")
	}
}

// SkipUnlessSystemRun is like SkipInQuickRun, but also runs the test together with the whole-system tests, and thus
// under CI's race detector. Use it for tests that take more than a quarter of a second.
func SkipUnlessSystemRun(t testing.TB) {
	t.Helper()
	if isQuickRun() && !hasTag("system") && !hasTag("invariants") {
		t.Skip("a slow test; runs with -tags=system")
	}
}

// SkipInRaceRun skips the test if IsRaceRun. Use it for tests that would take long and show the race detector little.
func SkipInRaceRun(t testing.TB) {
	t.Helper()
	if IsRaceRun() {
		t.Skip("not for CI's step race; runs without -race, or without the tag invariants")
	}
}

// SkipUnderWine skips the test under Wine, which sets WINEHOMEDIR in every process. Use it for Windows features that
// Wine lacks.
func SkipUnderWine(t testing.TB, reason string) {
	t.Helper()
	if runtime.GOOS == "windows" && os.Getenv("WINEHOMEDIR") != "" {
		t.Skip(reason)
	}
}

// hasTag reports whether the test was built with the tag. It reads the build information, because a constant would make
// the tag system recompile every test that imports this package.
func hasTag(tag string) bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		return s.Key == "-tags" && slices.Contains(strings.Split(s.Value, ","), tag)
	})
}

// IsAnyFlagSet reports whether any of the named flags was set on the command line. Name kvtest's flags without their
// "kvtest." prefix.
func IsAnyFlagSet(flagNames ...string) (anySet bool) {
	flag.Visit(func(f *flag.Flag) {
		anySet = anySet || slices.Contains(flagNames, strings.TrimPrefix(f.Name, "kvtest."))
	})
	return anySet
}
