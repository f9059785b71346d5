//go:build unix

package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

// A program may upgrade the store and keep its contrib/resp, which is a module of its own. The
// released versions of that import internal packages, whose names no other test holds.
func TestReleasedRespBuilds(t *testing.T) {
	skipUnlessThorough(t)
	store, err := filepath.Abs(root)
	require.NoError(t, err)
	storeSums, err := os.ReadFile(filepath.Join(store, "go.sum"))
	require.NoError(t, err)
	for _, version := range []string{"0.2.0", "0.3.0"} {
		t.Run(version, func(t *testing.T) {
			dir := filepath.Join(launch.Released(t, version), "contrib", "resp")
			sums, err := os.ReadFile(filepath.Join(dir, "go.sum"))
			require.NoError(t, err)
			require.NoError(t, os.WriteFile(filepath.Join(dir, "go.sum"), append(sums, storeSums...), 0o600))
			launch.Go(t, dir, "mod", "edit", "-replace", "example.com/kvstore="+store)
			launch.Go(t, dir, "build", "-mod=mod", "./...")
		})
	}
}
