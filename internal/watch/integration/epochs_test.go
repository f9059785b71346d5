//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A new standby causes no listings. When it takes over from an owner, many small feeds are listed before any is stale.
func TestSimManyWatchesOutlastNewEpochs(t *testing.T) {
	o := &kvtest.Options{
		Spares:    1,
		MinDelay:  20 * time.Millisecond,
		MaxDelay:  21 * time.Millisecond,
		Configure: func(_ int, o *kvstore.Options) { o.Owners = 3 },
	}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		put(c, db, "data", "for a move")
		followers := make([]*follower, 400)
		for i := range followers {
			followers[i] = follow(c, db, kvstore.Key(fmt.Sprint("inbox", i)))
		}
		time.Sleep(10 * time.Second)
		listings := db.Metrics().WatchListings
		c.Restart(3)
		time.Sleep(10 * time.Second)
		require.Equal(t, listings, db.Metrics().WatchListings)

		require.NoError(t, c.Node(2).DB().Shutdown(t.Context()))
		c.Stop(2)
		time.Sleep(10 * time.Second)
		for _, f := range followers {
			require.Equal(t, []string{"caught_up"}, f.told())
		}
	})
}

// Each restart in a deploy makes epochs, just when the watches of clients move to other nodes and load their keys.
func TestSimQueuedLoadsOutlastNewEpochs(t *testing.T) {
	o := &kvtest.Options{
		Spares:    1,
		MinDelay:  20 * time.Millisecond,
		MaxDelay:  21 * time.Millisecond,
		Configure: func(_ int, o *kvstore.Options) { o.Owners = 3 },
	}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		sim.AwaitStableMembership(c)
		began := time.Now()
		followers := make([]*follower, 800)
		for i := range followers {
			followers[i] = follow(c, c.Node(0).DB(), kvstore.Group(fmt.Sprint("inbox", i)))
		}
		c.Restart(3)
		// Eight loads at a time take 100 round trips. Separate listings, after failed loads, take twice as many.
		time.Sleep(5*time.Second - time.Since(began))
		for _, f := range followers {
			require.Equal(t, []string{"caught_up"}, f.told())
		}
	})
}
