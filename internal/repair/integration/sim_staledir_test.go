//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// TestSimStaleDirectoryNeverCounts: a node is started from a copy that has keys which the others have
// deleted and purged, and these have restarted since. No call sees such a key, from its first
// moment on, in whichever order the nodes start.
func TestSimStaleDirectoryNeverCounts(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, old = 8, 2
	for _, tt := range []struct{ nodes, upBefore int }{{3, 2}, {3, 0}, {5, 4}} {
		t.Run(fmt.Sprintf("%d of %d run", tt.upBefore, tt.nodes), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: tt.nodes}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, tt.nodes)
				c.Settle()
				for i := range keys {
					sim.PutTestValue(c, 0, fmt.Sprint("key", i), i)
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
		sim.PutTestValue(c, reader, key, 0)
		c.Settle()
		require.NoError(c.T, probe.DeleteWithoutHints(key, c.Node(purging).DB(), c.Node(third).DB()))

		var read sync.WaitGroup
		var err error
		slow.Store(int64(time.Second))
		read.Go(func() { _, err = c.Node(reader).DB().Get(ctx, key) })
		time.Sleep(300 * time.Millisecond) // it has asked all three, and the stale one has answered
		slow.Store(0)
		require.NoError(c.T, probe.AdvanceHorizonPastDelete(key, c.Node(stale).DB(), c.Node(purging).DB(), c.Node(third).DB()))
		require.NoError(c.T, probe.Compact(c.Node(purging).DB()))
		read.Wait()
		if err != nil {
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
		}
		return err == nil
	}
	sim.Run(t, 1, apart, func(c *kvtest.Cluster) { require.False(c.T, run(c)) })
	sim.DisableRule(t, defences.Disputed)
	sim.Run(t, 1, apart, func(c *kvtest.Cluster) { require.True(c.T, run(c), "the rule is not needed") })
}

// TestSimBackAfterMerge: while an owner is away the others merge their bottoms, and hold writes that
// no round has passed. What they read for its return does not grow with what they store.
func TestSimBackAfterMerge(t *testing.T) {
	effort.SkipInQuickRun(t)
	const written = 200
	cost := func(keys int) (bytes int64) {
		var read atomic.Int64
		o := &kvtest.Options{Nodes: 3, Configure: func(i int, o *kvstore.Options) {
			o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
				if i < 2 && op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
					read.Add(op.Len)
				}
				return nil
			})
		}}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			first, noise := c.Node(0).DB(), rand.NewChaCha8([32]byte{})
			each := func(do func(*kvstore.DB) error) {
				for _, n := range c.Nodes() {
					require.NoError(c.T, do(n.DB()))
				}
			}
			overwrite := func(n int) (passed func() bool) {
				for i := 0; i < n; {
					var b kvstore.Batch
					for ; i < n && b.Len() < 500; i++ {
						value := make([]byte, 200)
						_, _ = noise.Read(value)
						b.Put(fmt.Sprint("key", i), value)
					}
					require.NoError(c.T, first.Apply(ctx, &b, kvstore.All))
				}
				now := time.Now()
				return func() bool { return probe.Store(first).Horizons.HorizonAsDot(0).Stamp > vclock.NewStamp(now) }
			}
			sim.AwaitMembers(c, 3)
			overwrite(keys)
			each(probe.Compact)
			sim.WaitUntil(c, 5*time.Minute, "a round", overwrite(keys/7))
			each(probe.Flush)
			passed := overwrite(written)
			each(probe.Flush)
			c.Stop(2)
			merged := first.Metrics().Engine.CompactedBytes
			time.Sleep(5 * time.Minute)
			require.Greater(c.T, first.Metrics().Engine.CompactedBytes-merged, uint64(keys*200/2))

			read.Store(0)
			c.Restart(2)
			sim.WaitUntil(c, 5*time.Minute, "a round after the outage", passed)
			bytes = read.Load()
		})
		return bytes
	}
	small, large := cost(2000), cost(20_000)
	t.Logf("%d and %d bytes", small, large)
	require.Less(t, large, small*3/2)
}

// TestSimOldDirectory: a node comes back with a stale copy of its directory, long after
// the others have forgotten what was deleted since. Nothing comes back, and nothing is
// missed.
func TestSimOldDirectory(t *testing.T) {
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			violations, differ := oldDirectory(c)
			require.Empty(c.T, violations)
			require.Zero(c.T, differ)
		})
	})
}

// oldDirectory gives the violations, and how many keys owners do not hold alike.
func oldDirectory(c *kvtest.Cluster) (violations []kvtest.Violation, differ int) {
	goBack(c, func() {})
	for i := range oldKeys {
		_, _ = c.Node(i%3).Get(ctx, fmt.Sprint("key", i))
	}
	sim.AwaitDataRecovered(c, 2*time.Minute)
	time.Sleep(time.Minute)
	return c.Violations(), sim.CountDivergedKeys(c)
}

// TestSimOldDirectoryUnknown: the same when nobody remembers the node, since the others
// were started again too: horizons tell, before anything is sent.
func TestSimOldDirectoryUnknown(t *testing.T) {
	sim.RunFewSeeds(t, 2, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			goBack(c, func() {
				for _, i := range []int{0, 1} {
					c.Stop(i)
				}
				for _, i := range []int{0, 1} {
					c.Restart(i)
				}
			})
			for start := c.Now(); c.Node(2).DB().Metrics().Healed == 0; time.Sleep(time.Second) {
				require.Less(c.T, c.Now()-start, time.Minute)
			}
			sim.AwaitDataRecovered(c, time.Minute)
			sim.AwaitConvergence(c, time.Minute)
			c.Check()
		})
	})
}

// goBack gives node 2 a stale copy of its directory, from before writes and deletes
// that the others have forgotten, and starts it after meanwhile.
func goBack(c *kvtest.Cluster, meanwhile func()) {
	c.T.Helper()
	const keys = oldKeys
	fillTables(c, keys)
	var old *vfs.Mem
	c.Stop(2)
	old = c.Node(2).Disk().CrashSynced()
	c.Restart(2)
	c.Settle()
	for i := range keys {
		switch key := fmt.Sprint("key", i); i % 3 {
		case 0:
			require.NoError(c.T, c.Node(i%3).Delete(ctx, key))
		case 1:
			sim.PutTestValue(c, i%3, key, 3*keys+i)
		}
	}
	time.Sleep(2 * time.Minute) // rounds
	for i := range c.Nodes() {
		require.NoError(c.T, probe.Compact(c.Node(i).DB()))
	}
	c.Stop(2)
	c.PutDisk(2, old)
	meanwhile()
	c.Restart(2)
	c.Settle()
}
