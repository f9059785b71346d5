package settings

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/lsm/vfs"
)

func TestFormerPlace(t *testing.T) {
	const given, full = "//nas/share/app", `\\nas\share/app`
	disk := vfs.NewMem(1)
	require.Empty(t, findLegacyDirForUNCPath(filename.Windows, disk, given, full), "a new node")

	require.NoError(t, disk.MkdirAll("/nas/share/app/data"))
	require.Equal(t, "/nas/share/app", findLegacyDirForUNCPath(filename.Windows, disk, given, full))
	require.Empty(t, findLegacyDirForUNCPath(filename.Windows, disk, `\\nas\share\app`, full), "backslashes were always understood")
	require.Empty(t, findLegacyDirForUNCPath(filename.Unix, disk, given, given))

	require.NoError(t, disk.MkdirAll(full+"/data"))
	require.Empty(t, findLegacyDirForUNCPath(filename.Windows, disk, given, full), "the files were moved")
}
