package archtest

import (
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDockerignore(t *testing.T) {
	files := texts(t, ".dockerignore")
	require.Contains(t, files, ".dockerignore")
	require.Len(t, files, 1, "BuildKit reads a Dockerfile's own ignore file instead of the root's")
	patterns := parseDockerignore(t, files[".dockerignore"])
	excluded := func(name string) bool {
		return slices.ContainsFunc(patterns, func(pattern string) bool { return matchesDockerPattern(pattern, name) })
	}

	for _, name := range []string{
		"deploy/secrets/ca.key", "deploy/secrets/node/tls.crt", ".git/config",
		"old/ca.key", "old/node/tls.key", "old/node/cluster-key", "old/node/grants.yaml",
		"old/node/token", "old/node/admin-token", "old/node/metrics-token",
		"archive-key", "deploy/archive-key", "secrets/aws", "examples/shop/secrets/aws",
		"data/manifest", "data4/manifest", "examples/shop/data/manifest", "n1/00000004.table", "n1/00000001.log",
		"bin/empty", // The Dockerfiles fail if this directory already exists.
	} {
		assert.True(t, excluded(name), "%s would be copied into the build", name)
	}

	// These extensions cover the source code and the files that it embeds.
	needed := texts(t, ".go", ".s", ".mod", ".sum", ".html", ".css", ".js", ".svg")
	require.Contains(t, needed, "go.mod")
	for name := range needed {
		if !strings.HasPrefix(name, "bin/") {
			assert.False(t, excluded(name), "%s would be missing from the build", name)
		}
	}
	assert.False(t, excluded("gateway/openapi.json"))
}

// parseDockerignore returns the patterns in text. It fails on syntax that matchesDockerPattern does not implement.
func parseDockerignore(t *testing.T, text string) (patterns []string) {
	for line := range strings.Lines(text) {
		pattern := strings.TrimSpace(line)
		if pattern == "" || strings.HasPrefix(line, "#") {
			continue
		}
		require.NotRegexp(t, `^[!/]|/$|\*\*`, strings.TrimPrefix(pattern, "**/"), "unsupported pattern")
		_, err := path.Match(pattern, "")
		require.NoError(t, err, pattern)
		patterns = append(patterns, pattern)
	}
	return patterns
}

// matchesDockerPattern reports whether pattern matches name or one of its parent directories. Unlike in Git, a
// pattern is relative to the root unless it begins with "**/".
func matchesDockerPattern(pattern, name string) bool {
	glob, atAnyDepth := strings.CutPrefix(pattern, "**/")
	for prefix := name; prefix != "."; prefix = path.Dir(prefix) {
		if matched, _ := path.Match(glob, prefix); matched {
			return true
		}
	}
	_, rest, nested := strings.Cut(name, "/")
	return atAnyDepth && nested && matchesDockerPattern(pattern, rest)
}
