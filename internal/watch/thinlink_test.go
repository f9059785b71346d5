package watch_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimListingOverThinLink has an owner listed whose one page takes twice MaxRequest.
func TestSimListingOverThinLink(t *testing.T) {
	var thin atomic.Bool
	o := &kvtest.Options{Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = time.Second }}
	o.Link = func(from, to int) kvtest.Link {
		if from != 0 || to != 2 || !thin.Load() {
			return kvtest.Link{}
		}
		return kvtest.Link{Name: "thin", BytesPerSecond: 400_000}
	}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(2).DB()
		for i := range 80 {
			_, err := db.Put(ctx, flags.Key(fmt.Sprint(i)), make([]byte, 10_000), kvstore.All)
			require.NoError(c.T, err)
		}
		follow(c, db, flags).ends(10*time.Second, kvstore.CaughtUp.String())
		c.Stop(0)
		time.Sleep(5 * time.Second)
		before := db.Metrics().WatchListings
		thin.Store(true)
		c.Restart(0)
		within(c, time.Minute, "a listing", func() bool { return db.Metrics().WatchListings > before })
	})
}
