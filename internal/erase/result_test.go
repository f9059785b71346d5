package erase

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/cluster"
)

func TestColdSubdirsOfMembersAreNotReported(t *testing.T) {
	result := newResult(time.Time{}, []*memberProgress{
		{node: cluster.Node{ID: "a"}, firstReport: stageReport{ColdSubdir: "/cold/aa", OtherColdSubdirs: "bb cc"}},
		{node: cluster.Node{ID: "b"}, firstReport: stageReport{ColdSubdir: "/mount/bb", OtherColdSubdirs: "aa"}},
	})
	require.Equal(t, map[string][]string{"a": {"/cold/cc"}}, result.OtherColdDirs)
}
