package erase

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/cluster"
)

func TestColdSubdirsOfMembersAreNotReported(t *testing.T) {
	result := newResult(time.Time{}, []cluster.Node{{ID: "a"}, {ID: "b"}}, []memberProgress{
		{report: stageReport{ColdSubdir: "/cold/aa", OtherColdSubdirs: "bb cc"}},
		{report: stageReport{ColdSubdir: "/mount/bb", OtherColdSubdirs: "aa"}},
	})
	require.Equal(t, map[string][]string{"a": {"/cold/cc"}}, result.OtherColdDirs)
}
