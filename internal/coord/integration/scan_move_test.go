//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestSimScanDuringGrowthRereadsNoKeys(t *testing.T) {
	const keys = 2000
	o := &kvtest.Options{Spares: 3, Configure: func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 10_000 }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		sim.PutIncompressible(c, keys, 500, kvstore.All)
		time.Sleep(90 * time.Second) // The tombstone GC horizon passes the keys.
		for i := 3; i < 6; i++ {
			c.Restart(i)
		}
		time.Sleep(10 * time.Second)
		servedReads := func() (n uint64) {
			for _, node := range c.Running() {
				n += node.DB().Metrics().ServedReads
			}
			return n
		}
		before := servedReads()
		for i := range 3 {
			found := 0
			for it, err := range db(c, i).Scan(ctx) {
				require.NoError(t, err)
				require.Len(t, it.Value, 500)
				found++
			}
			require.Equal(t, keys, found)
		}
		require.False(t, sim.IsMembershipStable(c), "the move must outlast the scans")
		require.Less(t, servedReads()-before, uint64(keys/4))
	})
}
