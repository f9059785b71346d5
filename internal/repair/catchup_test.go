package repair

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/ring"
)

// TestNeedsDue: only an exchange whose cut covers a need counts for it, and none from before it was noted again.
func TestNeedsDue(t *testing.T) {
	const partition, owner, other = 7, 1, 2
	var n repairRequests
	n.init()
	all := ring.Set{0xff}
	due := func(uid, cut uint64) bool { return n.mu.byPartition[partition].needsExchangeWith(uid, cut) }

	n.recordMissedWrites(partition, 10, true)
	require.False(t, due(owner, 10))
	n.markRepairedFromPeer(all, owner, 10)
	n.markRepairedFromPeer(ring.Set{0x7f}, owner, 11)
	require.True(t, due(owner, 11))
	n.markRepairedFromPeer(all, owner, 11)
	require.False(t, due(owner, 12))
	require.True(t, due(other, 12))

	n.recordMissedWrites(partition, 20, true)
	n.markRepairedFromPeer(all, other, 12)
	require.True(t, due(owner, 21))
	require.True(t, due(other, 21))
}
