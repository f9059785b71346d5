//go:build unix

package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
)

// A build is the program in testdata/node, built with one version of the module.
type build struct {
	bin     string
	version string // of a release; "" is the present version
}

// root is the directory of this module.
const root = "../../.."

// buildWith builds the program with the module in dir. args are flags of the build, and then the files.
func buildWith(t *testing.T, dir string, args ...string) build {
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
	launch.Go(t, at, append([]string{"build", "-mod=mod", "-o", "node"}, args...)...)
	return build{bin: filepath.Join(at, "node")}
}

// buildReleased builds it with a released version.
func buildReleased(t *testing.T, version string, files ...string) build {
	t.Helper()
	b := buildWith(t, launch.Released(t, version), append([]string{"-trimpath"}, files...)...)
	b.version = version
	return b
}

// skipUnlessThorough skips a test that builds released versions, which takes minutes.
func skipUnlessThorough(t *testing.T) {
	t.Helper()
	if !effort.Thorough() {
		t.Skip("it builds released versions; runs with KVSTORE_THOROUGH=1")
	}
}
