//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimSessionsWhileAway: with a node away the horizon stands still, but expired values do not pile up.
func TestSimSessionsWhileAway(t *testing.T) {
	effort.SkipInQuickRun(t)
	const ttl, seconds, perSecond, size = 20 * time.Second, 600, 10, 4000
	few := func(_ int, o *kvstore.Options) { o.HintBytes = 1 << 20 }
	kvtest.Run(t, 1, &kvtest.Options{Configure: few, Stall: time.Minute}, func(c *kvtest.Cluster) {
		c.Settle()
		c.Crash(2)
		db, random, value := c.Node(0).DB(), rand.NewChaCha8([32]byte{}), make([]byte, size)
		for second := range seconds {
			var b kvstore.Batch
			for i := range perSecond {
				random.Read(value)
				b.Put(fmt.Sprintf("s%03d/%d", second, i), value, kvstore.TTL(ttl))
			}
			require.NoError(c.T, db.Apply(c.T.Context(), &b))
			time.Sleep(time.Second)
		}
		time.Sleep(2 * time.Minute)
		// Node 1 keeps no hints, since it coordinated no write.
		m := c.Node(1).DB().Metrics().Engine
		require.Less(c.T, int(m.TableBytes), seconds*perSecond*(len("s000/0")+40))
		require.Less(c.T, int(m.MemtableBytes), 1<<20)
	})
}

// heldAfterCompaction is the size of the value that a node has of a key after it has compacted everything.
func heldAfterCompaction(c *kvtest.Cluster, node int, key string) int {
	db := c.Node(node).DB()
	require.NoError(c.T, probe.Compact(db))
	value, err := probe.RawStoredValue(db, key)
	require.NoError(c.T, err)
	return len(value)
}

// TestSimOneClockStripsNothing: a clock that leaps costs no value, whether or not its node can reach others.
func TestSimOneClockStripsNothing(t *testing.T) {
	sim.DisableRule(t, defences.HorizonRounds) // so that the horizon is old enough for stripping
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		_, err := c.Node(0).DB().Put(c.T.Context(), "k", make([]byte, 1000), kvstore.TTL(time.Hour), kvstore.All)
		require.NoError(c.T, err)
		time.Sleep(time.Minute)
		for _, fault := range []func(){
			func() { c.Skew(0, 2*time.Hour) },
			func() { c.Partition([]int{0}, []int{1, 2}) },
			func() { c.Stop(0); c.Restart(0) },
		} {
			fault()
			for range 8 {
				require.Equal(c.T, 1000, heldAfterCompaction(c, 0, "k"))
				time.Sleep(10 * time.Second)
			}
		}
	})
}

// TestSimMostClocksStripNothing: nor do most clocks together, as long as the horizon does not follow them.
func TestSimMostClocksStripNothing(t *testing.T) {
	effort.SkipInQuickRun(t)
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		_, err := c.Node(0).DB().Put(c.T.Context(), "k", make([]byte, 1000), kvstore.TTL(time.Hour), kvstore.All)
		require.NoError(c.T, err)
		c.Crash(2)
		time.Sleep(time.Minute)
		for node := range 2 {
			c.Skew(node, 2*time.Hour)
		}
		time.Sleep(2 * time.Minute)
		require.Equal(c.T, 1000, heldAfterCompaction(c, 0, "k"))
		time.Sleep(time.Hour)
		require.Zero(c.T, heldAfterCompaction(c, 0, "k"))
	})
}

// TestSimRestartsWithWrongClocksStripNothing: nor do most clocks if they are wrong from the start of their nodes on.
func TestSimRestartsWithWrongClocksStripNothing(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		_, err := c.Node(0).DB().Put(c.T.Context(), "k", make([]byte, 1000), kvstore.TTL(10*time.Minute), kvstore.All)
		require.NoError(c.T, err)
		time.Sleep(time.Minute)
		for node := range 3 {
			c.Stop(node)
		}
		for node := range 2 {
			c.Skew(node, 2*time.Hour)
			c.Restart(node)
		}
		time.Sleep(2 * time.Minute)
		require.Equal(c.T, 1000, heldAfterCompaction(c, 0, "k"))
		time.Sleep(10 * time.Minute)
		require.Zero(c.T, heldAfterCompaction(c, 0, "k"))
	})
}

// TestSimNothingStrippedWhileAllAreUp: a horizon that keeps up leaves only records that every version knows.
func TestSimNothingStrippedWhileAllAreUp(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(0).DB()
		_, err := db.Put(c.T.Context(), "k", make([]byte, 1000), kvstore.TTL(80*time.Second), kvstore.All)
		require.NoError(c.T, err)
		for range 100 {
			time.Sleep(3 * time.Second)
			require.NoError(c.T, db.Delete(c.T.Context(), "k2")) // an idle cluster repeats its horizon
			size := heldAfterCompaction(c, 0, "k")
			if _, held := sim.LocalRecords(c, 0)["k"]; !held {
				return
			}
			require.Equal(c.T, 1000, size)
		}
		c.T.Fatal("the key was never purged")
	})
}

// TestSimStrippedStaysExpired: a stripped value is not shown when all clocks go back, hides the older value
// of a node that returns, and is purged in the end.
func TestSimStrippedStaysExpired(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		ctx, db, keys := c.T.Context(), c.Node(0).DB(), map[string]kvstore.Consistency{"plain": kvstore.Quorum, "strong": kvstore.Strong}
		for key := range keys {
			_, err := db.Put(ctx, key, []byte("older"), kvstore.All)
			require.NoError(c.T, err)
		}
		c.Stop(2)
		for _, key := range []string{"plain", "strong"} {
			_, err := db.Put(ctx, key, make([]byte, 1000), kvstore.TTL(time.Minute), keys[key])
			require.NoError(c.T, err)
		}
		header := heldAfterCompaction(c, 0, "strong") - 1000
		require.Positive(c.T, header)
		time.Sleep(90 * time.Second)
		for node := range 2 {
			require.Zero(c.T, heldAfterCompaction(c, node, "plain"))
			require.Equal(c.T, header, heldAfterCompaction(c, node, "strong"))
		}
		absent := func(db *kvstore.DB, levels ...kvstore.Consistency) {
			for _, key := range []string{"plain", "strong"} {
				for _, level := range levels {
					_, err := db.Get(ctx, key, level)
					require.ErrorIs(c.T, err, kvstore.ErrNotFound, "%s at %v", key, level)
				}
			}
			for it, err := range db.Scan(ctx) {
				require.Fail(c.T, "a scan has found something", "%q, %v", it.Key, err)
			}
		}
		skewAll := func(d time.Duration) {
			for node := range 3 {
				c.Skew(node, d)
			}
			time.Sleep(5 * time.Second)
		}
		skewAll(-80 * time.Second)
		absent(db, kvstore.One, kvstore.Quorum)
		skewAll(0)

		c.Restart(2)
		c.Ready()
		absent(c.Node(2).DB(), kvstore.Quorum, kvstore.All, kvstore.Strong)
		time.Sleep(5 * time.Minute)
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.Compact(n.DB()))
			held, err := probe.LocalRecords(n.DB())
			require.NoError(c.T, err)
			require.Empty(c.T, held)
			require.Zero(c.T, n.DB().Metrics().Missing)
		}
	})
}
