//go:build system || invariants

package integration_test

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// TestSimHorizonsRiseBesideFullNode has a full node miss a small value, for which a round finds room, and then
// one for which it finds none. That holds back the horizon of its own partition alone.
func TestSimHorizonsRiseBesideFullNode(t *testing.T) {
	o := &kvtest.Options{Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 8 << 20 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		db, full := c.Node(0).DB(), c.Node(2).DB()
		isFull := probe.Store(full).Engine().Refuses
		c.Node(2).Disk().SetCapacity(12 << 20)
		for old := 0; !isFull(); time.Sleep(20 * time.Second) { // A flush may give some room back.
			for ; !isFull(); old++ {
				putRandom(c, "old", old, old+1)
				time.Sleep(20 * time.Millisecond)
			}
		}
		hasPassed := func(key string, put kvstore.Version) bool {
			return vclock.StampTime(probe.HorizonOf(full, key).Recorded).After(probe.WallTimeOfVersion(put))
		}

		small, err := db.Put(ctx, "small", []byte("missed"))
		require.NoError(c.T, err)
		sim.WaitUntil(c, 3*time.Minute, "a horizon behind the small value", func() bool { return hasPassed("small", small) })
		require.Equal(c.T, 3, sim.CountNodesWithValue(c, "small", []byte("missed")))
		require.True(c.T, isFull())

		value := make([]byte, 1<<20)
		rand.NewChaCha8([32]byte{}).Read(value)
		large, err := db.Put(ctx, "large", value)
		require.NoError(c.T, err)
		c.Stop(2) // Its sums are then unknown, so all partitions are merged.
		c.Restart(2)
		full = c.Node(2).DB()
		sim.WaitUntil(c, 3*time.Minute, "a horizon in another partition", func() bool { return hasPassed("small", large) })
		require.Equal(c.T, 2, sim.CountNodesWithValue(c, "large", value))
		require.False(c.T, hasPassed("large", large))
	})
}
