package archtest

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestDependenciesAreExplained wants a table row in docs/internals/dependencies.md for
// every requirement of go.mod, with its version.
func TestDependenciesAreExplained(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "docs", "internals", "dependencies.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, requires := goMod(t)
	for _, violation := range checkDependencies(string(text), requires) {
		t.Error(violation)
	}
}

// TestBenchmarkPinsFollow: bench holds some libraries at the store's versions, and would
// silently stay behind when those are upgraded.
func TestBenchmarkPinsFollow(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "bench", "go.mod"))
	if os.IsNotExist(err) {
		t.Skip("a downloaded module lacks those that are nested in it")
	} else if err != nil {
		t.Fatal(err)
	}
	_, requires := goMod(t)
	for _, r := range requires {
		pin := r.path + " => " + r.path + " "
		if strings.Contains(string(text), pin) && !strings.Contains(string(text), pin+r.version+"\n") {
			t.Errorf("bench/go.mod pins another version of %s than the store's; set it to %s", r.path, r.version)
		}
	}
}

// checkDependencies compares the rows "| `path` | version | ..." with go.mod.
func checkDependencies(text string, requires []requirement) []string {
	versions := map[string]string{}
	for line := range strings.Lines(text) {
		cells := strings.Split(line, "|")
		if len(cells) < 4 {
			continue
		}
		if name := strings.TrimSpace(cells[1]); strings.HasPrefix(name, "`") {
			versions[strings.Trim(name, "`")] = strings.TrimSpace(cells[2])
		}
	}
	var violations []string
	for _, r := range requires {
		version, ok := versions[r.path]
		switch {
		case !ok:
			violations = append(violations, fmt.Sprintf("docs/internals/dependencies.md has no row for %s; say why it is needed, its licence and what it links", r.path))
		case version != r.version:
			violations = append(violations, fmt.Sprintf("docs/internals/dependencies.md says %s %s, go.mod has %s", r.path, version, r.version))
		}
		delete(versions, r.path)
	}
	for name := range versions {
		violations = append(violations, fmt.Sprintf("docs/internals/dependencies.md explains %s, which go.mod does not require", name))
	}
	return violations
}
