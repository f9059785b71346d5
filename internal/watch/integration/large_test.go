//go:build system || invariants

package integration_test

import (
	"fmt"
	"runtime"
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

// fill puts the keys with the numbers below n.
func fill(c *kvtest.Cluster, key func(string) string, n int, value []byte) {
	for i := 0; i < n; {
		var b kvstore.Batch
		for ; i < n && b.Len() < kvstore.MaxBatch; i++ {
			b.Put(key(fmt.Sprint(i)), value)
		}
		require.NoError(c.T, c.Node(0).DB().Apply(ctx, &b, kvstore.All))
	}
}

// distant runs a test on three nodes whose messages take so long.
func distant(t *testing.T, delay time.Duration, watchBytes int64, test func(c *kvtest.Cluster)) {
	o := &kvtest.Options{Stall: time.Minute, MinDelay: delay, MaxDelay: delay,
		Configure: func(_ int, o *kvstore.Options) { o.WatchBytes, o.MemoryBytes = watchBytes, 64<<20 }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		awaitMembers(c, 3)
		c.Settle()
		test(c)
	})
}

// TestLargeFirstState: it takes at most twice as long as a scan, and is not stale although that is long.
func TestLargeFirstState(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys = 40_000
	distant(t, 45*time.Millisecond, 0, func(c *kvtest.Cluster) {
		fill(c, flags.Key, keys, []byte("1"))
		for _, kv := range []interface {
			kvstore.KV
			kvstore.Watcher
		}{c.Node(0).DB(), c.Client(nil)} {
			began := time.Now()
			for _, err := range kv.Scan(ctx, flags) {
				require.NoError(c.T, err)
			}
			scan, stored := time.Since(began), 0
			began = time.Now()
			for e, err := range kv.Watch(ctx, flags) {
				require.NoError(c.T, err)
				if e.Kind != kvstore.Stored {
					require.Equal(c.T, kvstore.CaughtUp, e.Kind, e)
					break
				}
				stored++
			}
			require.Equal(c.T, keys, stored)
			require.Greater(c.T, time.Since(began), 3500*time.Millisecond, "the state is too small for this test")
			require.Less(c.T, time.Since(began), 2*scan)
		}
	})
}

// requireCatchesUp fails if a watch tells of anything but values before it has caught up.
func requireCatchesUp(t assert.TestingT, kv kvstore.Watcher, what kvstore.WatchOption) {
	for e, err := range kv.Watch(ctx, what) {
		if err != nil || e.Kind != kvstore.Stored {
			assert.NoError(t, err)
			assert.Equal(t, kvstore.CaughtUp, e.Kind, e.Cause)
			return
		}
	}
}

// TestFirstStatesInTurn: a watch that waits for the loads of others is not stale.
func TestFirstStatesInTurn(t *testing.T) {
	effort.SkipInQuickRun(t)
	distant(t, 400*time.Millisecond, 0, func(c *kvtest.Cluster) {
		fill(c, func(name string) string { return "abcdefghij" + name }, 6000, nil)
		var all sync.WaitGroup
		for n := range 10 {
			all.Go(func() { requireCatchesUp(c.T, c.Node(0), kvstore.Prefix("abcdefghij"[:n+1])) })
		}
		all.Wait()
	})
}

// TestFirstStateFromSlowDisks: the owners take seconds to look at as many records as a page may pass.
func TestFirstStateFromSlowDisks(t *testing.T) {
	effort.SkipInQuickRun(t)
	var slow atomic.Bool
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.FS = sim.ThrottleReads(o.FS, 4<<20, slow.Load) }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		awaitMembers(c, 3)
		c.Settle()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), now, 17_000, 1000))
		}
		sim.Flush(c, 0, 1, 2)
		slow.Store(true)
		requireCatchesUp(c.T, c.Client(nil), kvstore.Prefix("absent"))
	})
}

// TestCostOfFirstState: each owner is listed once, no key is read beside that, and the allocations of all three
// nodes for a key are bounded.
func TestCostOfFirstState(t *testing.T) {
	const keys, allocsPerKey = 10_000, 10
	distant(t, time.Millisecond, 0, func(c *kvtest.Cluster) {
		fill(c, flags.Key, keys, []byte("1"))
		db := c.Node(0).DB()
		var before, after runtime.MemStats
		gets := db.Metrics().Gets
		runtime.ReadMemStats(&before)
		f := follow(c, db, flags)
		within(c, time.Second, "it catches up, and all owners are listed", func() bool {
			_, asOf := f.state("")
			return !asOf.IsZero() && db.Metrics().WatchListings >= 3
		})
		runtime.ReadMemStats(&after)
		require.Len(c.T, f.told(), keys+1)
		require.EqualValues(c.T, 3, db.Metrics().WatchListings)
		require.Equal(c.T, gets, db.Metrics().Gets)
		c.T.Log("allocations for each key:", (after.Mallocs-before.Mallocs)/keys)
		require.Less(c.T, after.Mallocs-before.Mallocs, uint64(keys*allocsPerKey))
	})
}

// TestCutWhileLoading: a first state that stops coming is stale, and arrives after the cut.
func TestCutWhileLoading(t *testing.T) {
	distant(t, 45*time.Millisecond, 0, func(c *kvtest.Cluster) {
		fill(c, flags.Key, 10_000, nil)
		f := follow(c, c.Node(0), flags)
		time.Sleep(500 * time.Millisecond)
		c.Partition([]int{0})
		f.tells(7*time.Second, "stale")
		c.Heal()
		within(c, time.Minute, "it catches up", func() bool { return f.last().Kind == kvstore.CaughtUp })
		require.Len(c.T, f.told(), 10_002)
	})
}

// TestTooLargeIsRefusedAtOnce: the first page tells, and no memory is taken for the rest.
func TestTooLargeIsRefusedAtOnce(t *testing.T) {
	const trip = 20 * time.Millisecond
	distant(t, trip/2, 4<<20, func(c *kvtest.Cluster) {
		fill(c, flags.Key, 20_000, nil)
		fill(c, func(name string) string { return "p/" + name }, 20_000, nil)
		fill(c, kvstore.Group("fits").Key, 10_000, nil)
		for _, w := range []kvstore.Watcher{c.Node(0), c.Client(nil)} {
			for _, what := range []kvstore.WatchOption{flags, kvstore.Prefix("p/")} {
				f := follow(c, w, what)
				within(c, 6*trip, "it is refused", func() bool { return f.ended() != nil })
				require.ErrorIs(c.T, f.ended(), kvstore.ErrOverloaded)
				require.ErrorContains(c.T, f.ended(), "Options.WatchBytes")
			}
		}
		follow(c, c.Node(0), kvstore.Group("fits")).ends(3*time.Second, "caught_up")
	})
}

// TestTheLargeWatchYields: a small watch that grows, or begins, ends the one that takes the room. One that
// would be as large does not.
func TestTheLargeWatchYields(t *testing.T) {
	const large, rival, limit = kvstore.Group("large"), kvstore.Group("rival"), 1 << 20
	for name, grows := range map[string]bool{"it grows": true, "it begins": false} {
		t.Run(name, func(t *testing.T) {
			distant(t, time.Millisecond, limit, func(c *kvtest.Cluster) {
				db := c.Node(0).DB()
				fill(c, large.Key, 2600, nil)
				fill(c, rival.Key, 2600, nil)
				first := follow(c, db, large)
				first.ends(time.Second, "caught_up")
				second := follow(c, db, rival)
				within(c, time.Second, "the rival is refused", func() bool { return second.ended() != nil })
				require.NoError(c.T, first.ended())

				var small *follower
				if grows {
					small = follow(c, db, flags)
					small.tells(soon, "caught_up")
				}
				put(c, db, key, string(make([]byte, limit-db.Metrics().WatchBytes)))
				if !grows {
					small = follow(c, db, flags)
				}
				within(c, time.Second, "the value arrives", func() bool { value, _ := small.state("k"); return value != "" })
				within(c, soon, "the large one ends", func() bool { return first.ended() != nil })
				require.ErrorIs(c.T, first.ended(), kvstore.ErrOverloaded)
				require.NoError(c.T, small.ended())
			})
		})
	}
}

// TestSlowClientOfALargeFirstState: a client tells the parts as they arrive, and a loop that stands still
// in one of them does not make it stale. When its node goes meanwhile, it tells what differs.
func TestSlowClientOfALargeFirstState(t *testing.T) {
	const keys = 4000
	distant(t, time.Millisecond, 0, func(c *kvtest.Cluster) {
		fill(c, flags.Key, keys, make([]byte, 1000))
		for _, crash := range []bool{false, true} {
			told, deleted := map[string]int{}, ""
			for e, err := range c.Client(nil).Watch(ctx, flags) {
				require.NoError(c.T, err)
				if e.Kind == kvstore.CaughtUp {
					break
				}
				require.True(c.T, crash || e.Kind != kvstore.Stale, e)
				told[e.Kind.String()]++
				if crash && deleted == "" {
					deleted = e.Key
					require.NoError(c.T, c.Node(0).DB().Delete(ctx, deleted, kvstore.All))
					c.Crash(slices.IndexFunc(c.Nodes(), func(n *kvtest.Node) bool { return n.DB().Metrics().Watches > 0 }))
				} else if !crash && told["stored"]%500 == 1 {
					time.Sleep(4 * time.Second)
				}
			}
			require.Equal(c.T, keys, told["stored"])
			require.Equal(c.T, crash, told["deleted"] == 1)
			time.Sleep(soon)
		}
	})
}
