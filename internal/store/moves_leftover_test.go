package store

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
)

// A node that was removed without a handover may hold the only copy of a write, which a restore from its directory
// can still save. The mover calls DropLeftoverPartitions only for members, but the removal can arrive just before that call.
func TestRemovedNodeKeepsItsData(t *testing.T) {
	s := open(t)
	chain := chainOf(t, s, "abc", "bcd")
	for _, e := range chain {
		for _, m := range e.Members {
			e.Standings = append(e.Standings, topology.Standing{Goal: m.Node})
		}
	}
	require.NoError(t, s.InstallEpochs(chain[:1], nil, func() {}))
	require.NoError(t, s.ApplyWriteAndWait(writeOf(10, "last copy")))
	owned := s.Place().Owned

	require.NoError(t, s.InstallEpochs(chain, nil, func() {}))
	require.NoError(t, s.Moves.DropLeftoverPartitions())

	_, found, err := s.tree.Get([]byte("last copy"))
	require.NoError(t, err)
	require.True(t, found, "the record was dropped")
	require.Equal(t, owned, s.Moves.PartitionsToDrop())
}
