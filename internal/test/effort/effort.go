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

// Torture reports whether tests should run in their longest form.
func Torture() bool { return os.Getenv("KVSTORE_TORTURE") != "" }

// Thorough reports whether tests should do at least as much work as in CI.
func Thorough() bool { return Torture() || os.Getenv("KVSTORE_THOROUGH") != "" }

// Of returns the argument that corresponds to the selected level of test effort.
func Of[T any](plain, thorough, torture T) T {
	switch {
	case Torture():
		return torture
	case Thorough():
		return thorough
	}
	return plain
}

// Long skips the test in a plain "go test", unless -run, -seed or -seeds is given. Use it for tests that take more
// than half a second even in their smallest form.
func Long(t testing.TB) {
	t.Helper()
	if !Thorough() && !Given("test.run", "seeds", "seed") {
		t.Skip("a long test; runs with -run or KVSTORE_THOROUGH=1")
	}
}

// Given reports whether any of the named flags was set on the command line. Name kvtest's flags without their
// "kvtest." prefix.
func Given(flagNames ...string) (anySet bool) {
	flag.Visit(func(f *flag.Flag) {
		anySet = anySet || slices.Contains(flagNames, strings.TrimPrefix(f.Name, "kvtest."))
	})
	return anySet
}
