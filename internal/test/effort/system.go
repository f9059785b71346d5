package effort

import (
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

// SkipUnlessSystemRun is like SkipInQuickRun, but also runs the test together with the whole-system tests, and thus
// under CI's race detector. Use it for tests that take more than a quarter of a second.
func SkipUnlessSystemRun(t testing.TB) {
	t.Helper()
	if !hasSystemTag() && isQuickRun() {
		t.Skip("a slow test; runs with -run or -tags=system")
	}
}

// hasSystemTag reports whether the test was built with the tag system or invariants. It reads the build information,
// because a constant would make the tag recompile every test that imports this package.
func hasSystemTag() bool {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return false
	}
	return slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		tags := strings.Split(s.Value, ",")
		return s.Key == "-tags" && (slices.Contains(tags, "system") || slices.Contains(tags, "invariants"))
	})
}
