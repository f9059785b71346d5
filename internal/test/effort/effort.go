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

// Torture reports whether tests are to take their longest form.
func Torture() bool { return os.Getenv("KVSTORE_TORTURE") != "" }

// Thorough reports whether tests are to do at least what they do in CI.
func Thorough() bool { return Torture() || os.Getenv("KVSTORE_THOROUGH") != "" }

// Of chooses the value for the size that was asked for.
func Of[T any](plain, thorough, torture T) T {
	switch {
	case Torture():
		return torture
	case Thorough():
		return thorough
	}
	return plain
}

// Long leaves a test out of a plain "go test", unless -run or -seeds asks for it. It is for
// tests that take more than half a second even in their smallest form.
func Long(t testing.TB) {
	t.Helper()
	if !Thorough() && !Given("test.run", "seeds", "seed") {
		t.Skip("a long test; runs with -run or KVSTORE_THOROUGH=1")
	}
}

// Given reports whether the command line has one of the flags. Those of kvtest go by their short names.
func Given(names ...string) (given bool) {
	flag.Visit(func(f *flag.Flag) { given = given || slices.Contains(names, strings.TrimPrefix(f.Name, "kvtest.")) })
	return given
}
