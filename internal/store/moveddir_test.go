//go:build linux || darwin

package store

import (
	"log/slog"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/vfs"
)

func TestFilesBesideTheEngineStayWithIt(t *testing.T) {
	t.Chdir(t.TempDir())
	life := run.NewLifecycle(run.Settings{Clock: time.Now, Logger: slog.New(slog.DiscardHandler), MaxRequest: time.Second, MaxClockOffset: time.Second})
	s, err := Open(life, Config{Dir: "node", FS: vfs.OS, MemoryBytes: 4 << 20, NodeID: "a", Cluster: "c", Listen: "a", N: 3})
	require.NoError(t, err)
	require.NoError(t, os.Rename("node", "moved"))
	require.NoError(t, os.Mkdir("node", 0o700))
	require.ErrorContains(t, s.moveDataAsideForRejoin(chainOf(t, s, "a")[0]), "the directory was moved")
	require.NoError(t, os.Remove("node"), "the directory at the path is empty")
	require.FileExists(t, "moved/"+identityName)
	require.DirExists(t, "moved/"+setAsideDir)
	require.DirExists(t, DataDir("moved"))
}
