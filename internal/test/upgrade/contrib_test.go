//go:build (system || invariants) && unix

package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

// A program may upgrade the store and keep its packages of contrib, which are modules of their own. Their
// released versions import internal packages, whose names no other test holds.
func TestReleasedModulesBuild(t *testing.T) {
	skipUnlessThorough(t)
	store, err := filepath.Abs(root)
	require.NoError(t, err)
	storeSums, err := os.ReadFile(filepath.Join(store, "go.sum"))
	require.NoError(t, err)
	for _, release := range []struct {
		version string
		modules []string
	}{
		{"0.2.0", []string{"resp"}},
		{"0.3.0", []string{"resp"}},
		{"0.4.0", []string{"resp", "s3"}},
		{"0.5.0", []string{"resp", "s3", "telemetry"}},
		{"0.6.0", []string{"resp", "s3", "telemetry"}},
		{"0.7.0", []string{"resp", "s3", "telemetry"}},
		{"0.8.0", []string{"resp", "s3", "telemetry"}},
		{"0.9.0", []string{"resp", "s3", "telemetry"}},
	} {
		t.Run(release.version, func(t *testing.T) {
			source := launch.UnpackRelease(t, release.version)
			for _, module := range release.modules {
				dir := filepath.Join(source, "contrib", module)
				sums, err := os.ReadFile(filepath.Join(dir, "go.sum"))
				require.NoError(t, err)
				require.NoError(t, os.WriteFile(filepath.Join(dir, "go.sum"), append(sums, storeSums...), 0o600))
				launch.RunGoCommand(t, dir, "mod", "edit", "-replace", "example.com/kvstore="+store)
				launch.RunGoCommand(t, dir, "build", "-mod=mod", "./...")
			}
		})
	}
}
