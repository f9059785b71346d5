package archive

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

func TestAnObjectThatWasPutSurvivesAPowerCut(t *testing.T) {
	disk := vfs.NewMem(1)
	require.NoError(t, (&DirBucket{FS: disk, Path: "/archive"}).Put(t.Context(), "object", []byte("stored")))

	data, err := (&DirBucket{FS: disk.Strict(), Path: "/archive"}).Get(t.Context(), "object", 0, 100)
	require.NoError(t, err)
	require.Equal(t, "stored", string(data))
}
