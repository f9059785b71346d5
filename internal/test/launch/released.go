package launch

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// exitNoHistory is the exit status of tools/released.sh in a clone that lacks the release.
const exitNoHistory = 3

// BuildAgainstRelease is like BuildAgainstSource, but uses a released version of kvstore.
//
// It builds with -trimpath, so that tests in different directories share the build cache. It also disables
// inlining, which cuts compile time by a quarter. No test depends on a release's speed. The program is kept in the
// user's cache directory, so that later runs neither unpack nor build the release.
func BuildAgainstRelease(t testing.TB, source, version string, files ...string) (program string) {
	t.Helper()
	flags := []string{"-trimpath", "-gcflags=example.com/kvstore/...=-l -dwarf=false"}
	args := append(flags, files...)
	commit := runReleasedScript(t, "--commit", version)
	toolchain := RunGoCommand(t, ".", "env", "GOVERSION", "GOOS", "GOARCH", "GOFLAGS", "GOEXPERIMENT", "CGO_ENABLED")
	key := programKey(t, source, append([]string{commit, toolchain}, args...))
	return cachedProgram(t, filepath.Base(source)+"-"+key, func() string {
		return BuildAgainstSource(t, source, UnpackRelease(t, version), args...)
	})
}

// BuildReleasedKvctl returns the path of a released version's kvctl, which it caches like BuildAgainstRelease.
func BuildReleasedKvctl(t testing.TB, version string) (program string) {
	t.Helper()
	commit := strings.TrimSpace(runReleasedScript(t, "--commit", version))
	return cachedProgram(t, filepath.Join(commit+"-"+runtime.GOOS+"-"+runtime.GOARCH, "kvctl"), func() string {
		dir := filepath.Join(UnpackRelease(t, version), "cmd", "kvctl")
		RunGoCommand(t, dir, "build", "-trimpath", "-o", "kvctl")
		return filepath.Join(dir, "kvctl")
	})
}

// BuildAgainstSource compiles the program in programDir as a separate module, against the kvstore source in kvstoreDir. It
// returns the binary's path. args lists build flags followed by file names.
func BuildAgainstSource(t testing.TB, programDir, kvstoreDir string, args ...string) (program string) {
	t.Helper()
	kvstoreDir, err := filepath.Abs(kvstoreDir)
	require.NoError(t, err)
	at := t.TempDir()
	require.NoError(t, os.CopyFS(at, os.DirFS(programDir)))
	sums, err := os.ReadFile(filepath.Join(kvstoreDir, "go.sum"))
	require.NoError(t, err)
	name := filepath.Base(programDir)
	module := fmt.Sprintf("module %s\n\ngo 1.27.0\n\nrequire example.com/kvstore v0.0.0\n\nreplace example.com/kvstore => %q\n", name, kvstoreDir)
	for file, content := range map[string][]byte{"go.sum": sums, "go.mod": []byte(module)} {
		require.NoError(t, os.WriteFile(filepath.Join(at, file), content, 0o600))
	}
	RunGoCommand(t, at, append([]string{"build", "-mod=mod", "-o", name}, args...)...)
	return filepath.Join(at, name)
}

// UnpackRelease unpacks the source of a released version into a temporary directory. It skips the test if the Git
// history does not contain that version.
func UnpackRelease(t testing.TB, version string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	runReleasedScript(t, dir, version)
	return dir
}

// runReleasedScript runs tools/released.sh and returns its output.
func runReleasedScript(t testing.TB, target, version string) string {
	t.Helper()
	root := RunGoCommand(t, ".", "list", "-m", "-f", "{{.Dir}}", "example.com/kvstore")
	output, err := exec.Command("bash", filepath.Join(root, "tools", "released.sh"), target, version).CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == exitNoHistory {
		t.Skipf("%s", output)
	}
	require.NoError(t, err, "%s", output)
	return string(output)
}

// RunGoCommand runs the go command in dir and returns its output. It fails the test if the command fails, and skips
// the test under Wine, which has no go command.
func RunGoCommand(t testing.TB, dir string, args ...string) string {
	t.Helper()
	if _, err := exec.LookPath("go"); err != nil && runtime.GOOS == "windows" {
		t.Skip("Wine has no go command:", err)
	}
	var stderr strings.Builder
	cmd := exec.Command("go", args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	printed, err := cmd.Output()
	require.NoError(t, err, "go %s: %s", strings.Join(args, " "), &stderr)
	return strings.TrimSpace(string(printed))
}
