package nodetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// putAtOne has node 0 make n puts that wait for no other node, and gives the time that they took.
func putAtOne(c *kvtest.Cluster, n int) time.Duration {
	began := c.Now()
	for i := range n {
		_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("key", i), nil, kvstore.One)
		require.NoError(c.T, err)
	}
	return c.Now() - began
}

func syncLazily(_ int, o *kvstore.Options) { o.Sync = kvstore.SyncEvery(time.Second) }

// TestSimAhead: writes at One that outrun the other owners slow their caller, and leave no hints.
func TestSimAhead(t *testing.T) {
	effort.Long(t)
	sim.Run(t, 1, &kvtest.Options{Configure: syncLazily}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		putAtOne(c, 1) // the first waits for the disk
		c.Settle()
		require.Zero(c.T, putAtOne(c, 400), "a burst")
		putAtOne(c, 5000)
		time.Sleep(time.Second)
		m := c.Node(0).DB().Metrics()
		require.Zero(c.T, m.HintsKept+m.HintsYielded)
	})
}

// TestSimAheadOfSilentOwners: they hold the caller up once, and briefly.
func TestSimAheadOfSilentOwners(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Configure: syncLazily}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		putAtOne(c, 1) // the first waits for the disk
		c.Settle()
		c.Freeze(1, time.Second)
		c.Freeze(2, time.Second)
		require.Less(c.T, putAtOne(c, 1500), 150*time.Millisecond)
		time.Sleep(2 * time.Second)
		require.NotZero(c.T, putAtOne(c, 1000), "once they are back, they set the pace again")
	})
}

// TestSimAheadOfFarOwners: other data centres hold nobody up.
func TestSimAheadOfFarOwners(t *testing.T) {
	apart := func(i int, o *kvstore.Options) {
		syncLazily(i, o)
		o.DataCenter = fmt.Sprint("centre", i)
	}
	sim.Run(t, 1, &kvtest.Options{Configure: apart}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		putAtOne(c, 1) // the first waits for the disk
		c.Settle()
		require.Zero(c.T, putAtOne(c, 1500))
	})
}
