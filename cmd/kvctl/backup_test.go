package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMemberDir(t *testing.T) {
	require.Equal(t, "/mnt/monday/n1", memberDir("/mnt/monday/", "n1"))
	require.Equal(t, "//nas/share/monday/n1", memberDir("//nas/share/monday", "n1"))
	require.Equal(t, `\\nas\share\monday/n1`, memberDir(`\\nas\share\monday`, "n1"))
}
