package rig

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestJudge(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, []byte("content"), 0o644))
	e := trackedKey{path: file}
	version := func() []byte {
		v, err := e.nextVersion()
		require.NoError(t, err)
		return v
	}
	require.Equal(t, readCorrect, e.checkRead(nil, false), "nothing was stored yet")
	require.Equal(t, readWrong, e.checkRead([]byte("content"), true), "nor was this")

	first := version()
	require.Equal(t, "content", string(first))
	e.markOutcomeUnknown()
	require.Equal(t, readCorrect, e.checkRead(first, true), "it may have been stored")
	require.Equal(t, readCorrect, e.checkRead(nil, false), "and may not")

	second := version()
	require.Equal(t, "version 2\ncontent", string(second))
	e.markAcknowledged()
	require.Equal(t, readCorrect, e.checkRead(second, true))
	require.Equal(t, readStale, e.checkRead(first, true))
	require.Equal(t, readStale, e.checkRead(nil, false))
	for _, other := range []string{"version 2\ncontend", "version 3\ncontent", "version 1\ncontent", "version 02\ncontent", "2\ncontent", ""} {
		require.Equal(t, readWrong, e.checkRead([]byte(other), true), other)
	}

	third := version()
	require.Equal(t, readWrong, e.checkRead(third, true), "its put was not applied")
	e.markOutcomeUnknown()
	require.Equal(t, readCorrect, e.checkRead(second, true))
	require.Equal(t, readCorrect, e.checkRead(third, true))

	version()
	e.markAcknowledged()
	require.Equal(t, readStale, e.checkRead(second, true))
	require.Equal(t, readStale, e.checkRead(third, true))
}
