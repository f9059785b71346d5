package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/wire"
)

func TestOlderNodeGetsOnlyTheReadsThatItRunsConcurrently(t *testing.T) {
	older := &route{ClusterLayout: wire.ClusterLayout{Node: "older", Bundles: true}, health: &nodeHealth{rank: 1}}
	newer := &route{ClusterLayout: wire.ClusterLayout{Node: "newer", Bundles: true, ShortReads: 16}, health: &nodeHealth{rank: 2}}
	reads := map[string]int{}
	for range 20 {
		r := choosePreferredReplica([]*route{older, newer}, []int32{0, 1}, func(int32) bool { return true })
		r.health.bundleWeight.Add(r.bundleWeightOfMultiKeyRead())
		reads[r.Node]++
	}
	require.Equal(t, map[string]int{"older": 4, "newer": 16}, reads)
}

func TestKeyIsHotFromItsThirdUse(t *testing.T) {
	var recent recentKeys
	for _, hash := range []uint64{1, 1 + recentKeySlots} {
		require.False(t, recent.recordKeyUse(hash))
		require.False(t, recent.recordKeyUse(hash))
		require.True(t, recent.recordKeyUse(hash))
	}
}
