package launch

import (
	"errors"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// noHistory is the exit status of tools/released.sh in a clone that lacks the release.
const noHistory = 3

// Released unpacks the source of a released version into a directory that ends with the test. It
// skips the test in a clone whose history does not reach back to that version.
func Released(t testing.TB, version string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	root := Go(t, ".", "list", "-m", "-f", "{{.Dir}}", "example.com/kvstore")
	said, err := exec.Command("bash", filepath.Join(root, "tools", "released.sh"), dir, version).CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == noHistory {
		t.Skipf("%s", said)
	}
	require.NoError(t, err, "%s", said)
	return dir
}

// Go runs the go command in a directory and returns what it prints. The test fails if the command does,
// and is skipped under Wine, which has none.
//
// A build with the source from Released should have -trimpath. The build cache otherwise tells
// directories apart, and every test would compile the release again.
func Go(t testing.TB, dir string, args ...string) string {
	t.Helper()
	if _, err := exec.LookPath("go"); err != nil && runtime.GOOS == "windows" {
		t.Skip("Wine has no go command:", err)
	}
	var complaints strings.Builder
	cmd := exec.Command("go", args...)
	cmd.Dir, cmd.Stderr = dir, &complaints
	printed, err := cmd.Output()
	require.NoError(t, err, "go %s: %s", strings.Join(args, " "), &complaints)
	return strings.TrimSpace(string(printed))
}
