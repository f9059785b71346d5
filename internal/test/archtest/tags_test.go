package archtest

import (
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// systemConstraint matches the build constraint of a whole-system test, which may have further conditions.
var systemConstraint = regexp.MustCompile(`^//go:build (system \|\| invariants|\(system \|\| invariants\) && [^|]+)$`)

// isSystemPackage reports whether the directory contains whole-system tests, which a plain "go test ./..." omits.
func isSystemPackage(dir string) bool {
	if name, ok := strings.CutPrefix(dir, "internal/test/"); ok {
		return !slices.Contains([]string{"archtest", "effort", "launch", "nodetest/probe", "sim"}, name)
	}
	return dir == "deploy/test" || path.Base(dir) == "integration"
}

// A single untagged test would make "go test ./..." link its package again. The tag is also on doc.go, so that
// "go test" refuses the package without the tag instead of succeeding with "no test files".
func TestSystemPackagesAreTagged(t *testing.T) {
	for _, s := range sources(t) {
		tagged := len(s.ast.Comments) > 0 && systemConstraint.MatchString(s.ast.Comments[0].List[0].Text)
		if isSystemPackage(s.pkg()) && !tagged {
			t.Errorf(`%s must begin with "//go:build system || invariants"`, s.name)
		}
	}
}
