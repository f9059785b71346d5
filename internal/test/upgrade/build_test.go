//go:build unix

package upgrade

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
)

// A build is the program in testdata/node, built with one version of the module.
type build struct {
	bin     string
	version string // of a release; "" is the present version
}

// root is the directory of this module.
const root = "../../.."

// buildWith builds these files of the program with the module in dir.
func buildWith(t *testing.T, dir string, files ...string) build {
	t.Helper()
	dir, err := filepath.Abs(dir)
	require.NoError(t, err)
	at := t.TempDir()
	require.NoError(t, os.CopyFS(at, os.DirFS("testdata/node")))
	sums, err := os.ReadFile(filepath.Join(dir, "go.sum"))
	require.NoError(t, err)
	module := fmt.Sprintf("module node\n\ngo 1.26.0\n\nrequire example.com/kvstore v0.0.0\n\nreplace example.com/kvstore => %s\n", dir)
	for name, content := range map[string][]byte{"go.sum": sums, "go.mod": []byte(module)} {
		require.NoError(t, os.WriteFile(filepath.Join(at, name), content, 0o600))
	}
	run(t, at, "go", append([]string{"build", "-mod=mod", "-o", "node"}, files...)...)
	return build{bin: filepath.Join(at, "node")}
}

// buildReleased builds it with a released version.
func buildReleased(t *testing.T, version string, files ...string) build {
	t.Helper()
	b := buildWith(t, sourceOf(t, version), files...)
	b.version = version
	return b
}

// sourceOf gives a directory with the source of a released version.
func sourceOf(t *testing.T, version string) string {
	t.Helper()
	at := t.TempDir()
	out, err := exec.Command("bash", filepath.Join(root, "tools", "released.sh"), at, version).CombinedOutput()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.ExitCode() == 3 {
		t.Skipf("%s", out)
	}
	require.NoError(t, err, "%s", out)
	return at
}

// skipUnlessThorough skips a test that builds released versions, which takes minutes.
func skipUnlessThorough(t *testing.T) {
	t.Helper()
	if !effort.Thorough() {
		t.Skip("it builds released versions; runs with KVSTORE_THOROUGH=1")
	}
}

func run(t *testing.T, dir, name string, args ...string) {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s %s: %s", name, strings.Join(args, " "), out)
}
