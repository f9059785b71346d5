package nodetest

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimOlderCopyNeverCounts: a node is started from a copy that has keys which the others have
// deleted and purged, and these have restarted since. No call sees such a key, from its first
// moment on, in whichever order the nodes start.
func TestSimOlderCopyNeverCounts(t *testing.T) {
	effort.Long(t)
	const keys, old = 8, 2
	for _, tt := range []struct{ nodes, upBefore int }{{3, 2}, {3, 0}, {5, 4}} {
		t.Run(fmt.Sprintf("%d of %d run", tt.upBefore, tt.nodes), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: tt.nodes}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, tt.nodes)
				c.Settle()
				for i := range keys {
					sim.Put(c, 0, fmt.Sprint("key", i), i)
				}
				c.Settle()
				c.Stop(old)
				backup := c.Node(old).Disk().CrashSynced()
				c.Restart(old)
				c.Settle()
				for i := range keys {
					require.NoError(c.T, c.Node(0).Delete(ctx, fmt.Sprint("key", i), kvstore.All))
				}
				time.Sleep(time.Minute) // rounds
				for i := range tt.nodes {
					require.NoError(c.T, probe.Compact(c.Node(i).DB()))
				}
				for i := range tt.nodes {
					c.Stop(i)
				}
				c.PutDisk(old, backup)
				others := slices.Delete([]int{0, 1, 2, 3, 4}[:tt.nodes], old, old+1)
				for _, i := range others[:tt.upBefore] {
					c.Restart(i)
				}
				time.Sleep(3 * time.Second)
				for _, i := range append([]int{old}, others[tt.upBefore:]...) {
					c.Restart(i)
				}

				db, answered := c.Node(old).DB(), 0
				absent := errors.New("absent")
				for end := c.Now() + 8*time.Second; c.Now() < end; time.Sleep(50 * time.Millisecond) {
					for i := range keys {
						key := fmt.Sprint("key", i)
						for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
							_, err := db.Get(ctx, key, level)
							require.Error(c.T, err, "%s is back at %v", key, level)
							if errors.Is(err, kvstore.ErrNotFound) {
								answered++
							}
						}
						_, _ = db.Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
							assert.Empty(c.T, it.Value, "an update builds on %s", key)
							return nil, absent
						})
					}
					for it, err := range db.Scan(ctx) {
						require.Error(c.T, err, "a scan has %s", it.Key)
					}
				}
				require.NotZero(c.T, answered)
				require.NotZero(c.T, db.Metrics().Healed)
			})
		})
	}
}

// TestSimReadSpansPurge: one owner answers a read with a value whose delete it has missed. Before the
// question reaches the other owner, a round ends and that one purges the delete.
func TestSimReadSpansPurge(t *testing.T) {
	const stale, purging, third, reader = 0, 1, 2, 3
	var slow atomic.Int64
	apart := &kvtest.Options{Nodes: 4, Distance: func(from, to int) time.Duration {
		if from == reader && to != stale {
			return time.Duration(slow.Load())
		}
		return 0
	}, Configure: func(_ int, o *kvstore.Options) { o.MaxClockOffset = 2 * time.Second }}
	// run reports whether the read has given the deleted value.
	run := func(c *kvtest.Cluster) bool {
		sim.AwaitMembers(c, 4)
		c.Settle()
		key := "key"
		for i := 0; !slices.Equal(sim.OwnersOf(c, key), []int{stale, purging, third}); i++ {
			key = fmt.Sprint("key", i)
		}
		sim.Put(c, reader, key, 0)
		c.Settle()
		require.NoError(c.T, probe.DeleteQuietly(key, c.Node(purging).DB(), c.Node(third).DB()))

		var read sync.WaitGroup
		var err error
		slow.Store(int64(time.Second))
		read.Go(func() { _, err = c.Node(reader).DB().Get(ctx, key) })
		time.Sleep(300 * time.Millisecond) // it has asked all three, and the stale one has answered
		slow.Store(0)
		require.NoError(c.T, probe.EndRound(key, c.Node(stale).DB(), c.Node(purging).DB(), c.Node(third).DB()))
		require.NoError(c.T, probe.Compact(c.Node(purging).DB()))
		read.Wait()
		if err != nil {
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
		}
		return err == nil
	}
	sim.Run(t, 1, apart, func(c *kvtest.Cluster) { require.False(c.T, run(c)) })
	sim.Off(t, "Disputed")
	sim.Run(t, 1, apart, func(c *kvtest.Cluster) { require.True(c.T, run(c), "the rule is not needed") })
}
