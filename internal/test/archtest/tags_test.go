package archtest

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// systemConstraint matches the build constraint of a whole-system test, which may have further conditions.
	systemConstraint = regexp.MustCompile(`^//go:build (system \|\| invariants|\(system \|\| invariants\) && [^|\n]+)\n`)
	// anySystemConstraint matches every build constraint that names the tag system.
	anySystemConstraint = regexp.MustCompile(`(?m)^//go:build .*\bsystem\b`)
)

// isSystemPackage reports whether the directory contains whole-system tests, which a plain "go test ./..." omits.
func isSystemPackage(dir string) bool {
	if name, ok := strings.CutPrefix(dir, "internal/test/"); ok {
		return !slices.Contains([]string{"archtest", "clustercheck", "effort", "launch", "nodetest/probe", "sim"}, name)
	}
	return dir == "deploy/test" || dir == "contrib/resp/internal/defaults" || path.Base(dir) == "integration"
}

// A single untagged test would make "go test ./..." link its package again. The tag is also on doc.go, so that
// "go test" refuses the package without the tag instead of succeeding with "no test files".
func TestSystemPackagesAreTagged(t *testing.T) {
	for name, text := range texts(t, ".go") {
		if isSystemPackage(path.Dir(name)) && !systemConstraint.MatchString(text) {
			t.Errorf(`%s must begin with "//go:build system || invariants"`, name)
		}
	}
}

// In any other package the tag would hide tests, and "go test" would succeed without a word about them.
func TestUnitTestsNeedNoTag(t *testing.T) {
	const tagDetector = "internal/test/effort/tagged_test.go" // This file contains no test.
	for name, text := range texts(t, ".go") {
		if !isSystemPackage(path.Dir(name)) && name != tagDetector && anySystemConstraint.MatchString(text) {
			t.Errorf("%s must build without the tag system; a slow test can skip itself with package effort", name)
		}
	}
}
