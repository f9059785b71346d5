//go:build system || invariants

package integration_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimScanVersionCoversNoUnseenValue: nodes 0 and 1 hold an Update's record, which loses to a no-op at node 2.
func TestSimScanVersionCoversNoUnseenValue(t *testing.T) {
	for name, scene := range map[string]struct {
		scanner  int
		keysOnly bool
		crash    bool
	}{
		"the other owner has the promise": {scanner: 0},
		"the scanner has the promise":     {scanner: 1},
		"keys only":                       {scanner: 0, keysOnly: true},
		"the promise is forgotten":        {scanner: 0, crash: true},
	} {
		t.Run(name, func(t *testing.T) {
			o := &kvtest.Options{Distance: func(int, int) time.Duration { return 8 * time.Millisecond }}
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
				warmUpBallots(t, c)
				put(t, db(c, 0), "key", "unseen", replacesNothing, kvstore.All)
				loseUpdate(t, c, "key")
				time.Sleep(time.Second)
				strandNoOpAtNode2(t, c, "key")
				for i := 0; readTexts(t, db(c, 1), "key", kvstore.One)[0] != "lost"; i++ {
					require.Less(t, i, 60, "repair has not copied the Update's record")
					time.Sleep(2 * time.Second)
				}
				if scene.crash {
					c.Crash(1)
					c.Restart(1)
					time.Sleep(10 * time.Second)
				}

				opts := []kvstore.ScanOption{kvstore.Prefix("key")}
				if scene.keysOnly {
					opts = append(opts, kvstore.KeysOnly)
				}
				var scanned kvstore.Item
				for it, err := range db(c, scene.scanner).Scan(ctx, opts...) {
					require.NoError(t, err)
					scanned = it
				}
				c.Heal()
				c.Settle()

				// The scan has made the Update final, so the caller replaces exactly what it has read.
				require.Equal(t, []string{"lost"}, readTexts(t, db(c, 1), "key", kvstore.All))
				put(t, db(c, 1), "key", "last", kvstore.Replaces(scanned.Version))
				require.Equal(t, []string{"last"}, readTexts(t, db(c, 1), "key", kvstore.All))
			})
		})
	}
}

// strandNoOpAtNode2 starts a strong read at node 2, and cuts that node off between the prepare and the accept.
func strandNoOpAtNode2(t *testing.T, c *kvtest.Cluster, key string) {
	before := db(c, 2).Metrics().Seals
	var read sync.WaitGroup
	read.Go(func() { _, _ = db(c, 2).Get(endingAfter(t, 900*time.Millisecond), key, kvstore.Strong) })
	for i := 0; db(c, 2).Metrics().Seals == before; i++ {
		require.Less(t, i, 800, "the read has proposed no no-op")
		time.Sleep(time.Millisecond)
	}
	c.Partition([]int{2})
	read.Wait()
}
