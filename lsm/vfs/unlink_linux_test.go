package vfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUnlinkWithholdsFilesThatOthersCanReach(t *testing.T) {
	for reference, share := range map[string]func(t *testing.T, name string){
		"hard link": func(t *testing.T, name string) { require.NoError(t, os.Link(name, name+"2")) },
		"symbolic link": func(t *testing.T, name string) {
			require.NoError(t, os.Rename(name, name+"2"))
			require.NoError(t, os.Symlink(name+"2", name))
		},
		"reader": func(t *testing.T, name string) {
			f, err := os.Open(name)
			require.NoError(t, err)
			t.Cleanup(func() { f.Close() })
		},
	} {
		t.Run(reference, func(t *testing.T) {
			name := filepath.Join(t.TempDir(), "table")
			require.NoError(t, os.WriteFile(name, []byte("data"), fileMode))
			share(t, name)
			f, err := osFS{}.Unlink(name)
			require.NoError(t, err)
			require.Nil(t, f)
			require.NoFileExists(t, name)
		})
	}
}

func TestUnlinkReturnsAnUnsharedFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "table")
	require.NoError(t, os.WriteFile(name, []byte("data"), fileMode))
	f, err := osFS{}.Unlink(name)
	require.NoError(t, err)
	_, err = osFS{}.Unlink(name)
	require.ErrorIs(t, err, fs.ErrNotExist)
	if f == nil {
		t.Skip("the file system is neither ext4 nor XFS, or grants no lease")
	}
	defer f.Close()
	require.NoError(t, f.Truncate(1))
	size, err := f.Size()
	require.NoError(t, err)
	require.EqualValues(t, 1, size)
}
