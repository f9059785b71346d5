//go:build system || invariants

package integration_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// keepSiblings is a cluster that keeps siblings.
func keepSiblings() *kvtest.Options {
	return &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Conflicts = kvstore.KeepSiblings }}
}

// TestSimExpiredRivals: what expired is nobody's rival. However many short-lived values
// were put, and however large, the key takes every kind of write, and shows what lives.
func TestSimExpiredRivals(t *testing.T) {
	effort.SkipInQuickRun(t)
	for size, puts := range map[int]int{1: 3 * kvstore.MaxSiblings, 600 << 10: 20} {
		t.Run(fmt.Sprint(size, " bytes"), func(t *testing.T) {
			sim.Run(t, 1, keepSiblings(), func(c *kvtest.Cluster) {
				c.Ready()
				c.Skew(1, 200*time.Millisecond)
				c.Skew(2, -200*time.Millisecond)
				value := bytes.Repeat([]byte("v"), size)
				for i := range puts {
					_, err := c.Node(0).DB().Put(ctx, "k", value, kvstore.TTL(time.Millisecond))
					require.NoError(c.T, err, "put number %d", i)
					time.Sleep(2 * time.Millisecond)
				}
				for i := range 3 {
					db := c.Node(i).DB()
					key := fmt.Sprint("k", i)
					for range kvstore.MaxSiblings {
						if _, err := db.Put(ctx, key, []byte("v"), kvstore.TTL(500*time.Millisecond)); err != nil {
							c.T.Error(err)
						}
					}
					_, err := db.Put(ctx, key, []byte("one too many"))
					require.ErrorIs(c.T, err, kvstore.ErrTooManySiblings)
					time.Sleep(time.Second)
					runs := 0
					it, err := db.Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
						runs++
						require.False(c.T, it.Found())
						require.Empty(c.T, it.Siblings())
						return []byte("updated"), nil
					})
					require.NoError(c.T, err)
					require.Equal(c.T, 1, runs)
					_, err = db.Put(ctx, key, []byte("put"))
					require.NoError(c.T, err)
					got, err := db.Get(ctx, key)
					require.NoError(c.T, err)
					require.Len(c.T, got.Siblings(), 2)
					require.NoError(c.T, db.Delete(ctx, key, kvstore.Replaces(it.Version)))
					require.NoError(c.T, db.Delete(ctx, key))
					_, err = db.Get(ctx, key)
					require.ErrorIs(c.T, err, kvstore.ErrNotFound)
					require.NoError(c.T, db.Counter(key).Add(ctx, 2))
				}
				c.Settle()
				sim.AwaitConvergence(c, 5*time.Minute)
			})
		})
	}
}

// TestSimNearlyExpiredSibling: a value whose deadline has passed by the clock of who
// writes beside it stays for those by whose clocks it has not.
func TestSimNearlyExpiredSibling(t *testing.T) {
	sim.Run(t, 1, keepSiblings(), func(c *kvtest.Cluster) {
		c.Ready()
		c.Skew(0, 200*time.Millisecond)
		c.Skew(1, -200*time.Millisecond)
		_, err := c.Node(1).DB().Put(ctx, "k", []byte("short"), kvstore.TTL(300*time.Millisecond))
		require.NoError(c.T, err)
		_, err = c.Node(0).DB().Get(ctx, "k", kvstore.One) // A read at a majority would end the value for all.
		require.ErrorIs(c.T, err, kvstore.ErrNotFound)
		_, err = c.Node(0).DB().Put(ctx, "k", []byte("long"))
		require.NoError(c.T, err)
		it, err := c.Node(1).DB().Get(ctx, "k")
		require.NoError(c.T, err)
		require.Len(c.T, it.Siblings(), 2)
		time.Sleep(300 * time.Millisecond)
		it, err = c.Node(1).DB().Get(ctx, "k")
		require.NoError(c.T, err)
		require.Equal(c.T, "long", string(it.Value))
		require.Empty(c.T, it.Siblings())
	})
}

// TestSimDeletedSiblings: nor are deletes that have seen nothing rivals of what is put.
func TestSimDeletedSiblings(t *testing.T) {
	sim.Run(t, 1, keepSiblings(), func(c *kvtest.Cluster) {
		c.Ready()
		for range 2 * kvstore.MaxSiblings {
			require.NoError(c.T, c.Node(0).DB().Delete(ctx, "k", kvstore.Replaces(kvstore.Version{})))
		}
		_, err := c.Node(1).DB().Put(ctx, "k", []byte("v"))
		require.NoError(c.T, err)
		it, err := c.Node(2).DB().Get(ctx, "k")
		require.NoError(c.T, err)
		require.Equal(c.T, "v", string(it.Value))
	})
}

// TestSimSiblingsOfLeaptClock: a value is not lost because somebody whose clock leapt ahead just
// now, which nobody has noticed, writes beside it.
func TestSimSiblingsOfLeaptClock(t *testing.T) {
	sim.Run(t, 1, keepSiblings(), func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		time.Sleep(sim.ClockJumpDetectionTime)
		for i := range 30 { // at all times between two looks at the clocks
			key := fmt.Sprint("key", i)
			_, err := c.Node(1).DB().Put(ctx, key, []byte("lives"), kvstore.TTL(30*time.Minute))
			require.NoError(c.T, err)
			node := sim.OwnersOf(c, key)[0]
			c.Skew(node, time.Hour)
			_, err = c.Node(node).DB().Put(ctx, key, []byte("beside"))
			require.NoError(c.T, err)
			c.Skew(node, 0)
			time.Sleep(sim.ClockJumpDetectionTime + 70*time.Millisecond)
			it, err := c.Node(1).DB().Get(ctx, key)
			require.NoError(c.T, err)
			require.Len(c.T, it.Siblings(), 2, "key %d", i)
		}
	})
}

// TestSimCounterOfLeaptClock: nor does a counter with a TTL begin anew at such a node.
func TestSimCounterOfLeaptClock(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		time.Sleep(sim.ClockJumpDetectionTime)
		node := sim.OwnersOf(c, "k")[0]
		db := c.Node(node).DB()
		require.NoError(c.T, db.Counter("k").Add(ctx, 100))
		_, err := db.Update(ctx, "k", func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(30*time.Minute))
		require.NoError(c.T, err)
		c.Skew(node, time.Hour)
		require.NoError(c.T, db.Counter("k").Add(ctx, 1))
		n, err := c.Node((node + 1) % 3).DB().Counter("k").Value(ctx)
		require.NoError(c.T, err)
		require.EqualValues(c.T, 101, n)
	})
}
