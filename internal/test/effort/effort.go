// Package effort tells the project's own tests how much work to do. There are three sizes: a plain
// "go test" takes samples, CI sets KVSTORE_THOROUGH=1, and "make torture" sets KVSTORE_TORTURE=1.
package effort

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"
)

// IsTortureRun reports whether tests should run in their longest form.
func IsTortureRun() bool { return os.Getenv("KVSTORE_TORTURE") != "" }

// IsThoroughRun reports whether tests should do at least as much work as in CI.
func IsThoroughRun() bool { return IsTortureRun() || os.Getenv("KVSTORE_THOROUGH") != "" }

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

// SkipInQuickRun skips the test in a plain "go test", unless -run, -kvtest.seed or -kvtest.seeds is given. Use it for tests that take more
// than half a second even in their smallest form.
func SkipInQuickRun(t testing.TB) {
	t.Helper()
	if isQuickRun() {
		t.Skip("a long test; runs with -run or KVSTORE_THOROUGH=1")
	}
}

func isQuickRun() bool { return !IsThoroughRun() && !IsAnyFlagSet("test.run", "seeds", "seed") }

// IsAnyFlagSet reports whether any of the named flags was set on the command line. Name kvtest's flags without their
// "kvtest." prefix.
func IsAnyFlagSet(flagNames ...string) (anySet bool) {
	flag.Visit(func(f *flag.Flag) {
		anySet = anySet || slices.Contains(flagNames, strings.TrimPrefix(f.Name, "kvtest."))
	})
	return anySet
}
