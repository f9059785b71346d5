//go:build system || invariants

package integration_test

import (
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/kvtest"
)

// alone runs a test on a single node, with a watcher that is the node, and one that is its client.
func alone(t *testing.T, test func(c *kvtest.Cluster, w kvstore.Watcher, closeIt func() error)) {
	for _, way := range []string{"node", "client"} {
		t.Run(way, func(t *testing.T) {
			kvtest.Run(t, 1, &kvtest.Options{Nodes: 1, Stall: time.Minute}, func(c *kvtest.Cluster) {
				c.Settle()
				if db := c.Node(0).DB(); way == "node" {
					test(c, db, db.Close)
					return
				}
				cl := c.Client(nil)
				test(c, cl, cl.Close)
			})
		})
	}
}

// TestBlockedLoop: nothing piles up for it, others go on, and afterwards its map is right.
func TestBlockedLoop(t *testing.T) {
	effort.SkipInQuickRun(t)
	alone(t, func(c *kvtest.Cluster, w kvstore.Watcher, _ func() error) {
		const keys, rounds = 2000, 50
		db, blocked := c.Node(0).DB(), make(chan struct{})
		put(c, db, key, "1")
		slow := &follower{c: c, values: map[string]string{}}
		go func() {
			for e, err := range w.Watch(ctx, flags) {
				<-blocked
				slow.take(e, err)
				if e.Key == other {
					return
				}
			}
		}()
		beside, last := follow(c, w, kvstore.Key(flags.Key("0"))), ""
		time.Sleep(soon)
		require.NoError(c.T, db.Delete(ctx, key))
		heap := func() int64 {
			require.NoError(c.T, probe.Compact(db)) // the simulated disk is memory too
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			return int64(m.HeapAlloc)
		}
		var early int64
		for round := range rounds {
			var b kvstore.Batch
			last = fmt.Sprint(round, strings.Repeat("v", 20))
			for i := range keys {
				b.Put(flags.Key(fmt.Sprint(i)), []byte(last))
			}
			require.NoError(c.T, db.Apply(ctx, &b))
			beside.ends(time.Second, "0="+last)
			if round == 5 {
				early = heap()
			}
		}
		require.Less(c.T, heap()-early, int64(keys*rounds*20), "a queue would take more for each change")
		require.Less(c.T, db.Metrics().WatchBytes, int64(1<<20))

		close(blocked)
		time.Sleep(time.Second)
		put(c, db, other, "end")
		slow.ends(time.Second, "other=end")
		require.Less(c.T, len(slow.told()), 2*keys+10)
		require.Len(c.T, slow.values, keys+1)
		require.NotContains(c.T, slow.values, "k")
		for i := range keys {
			require.Equal(c.T, last, slow.values[fmt.Sprint(i)])
		}
	})
}

// TestMoreChangesThanAnOwnerKeeps: it drops the link, and the listing finds them.
func TestMoreChangesThanAnOwnerKeeps(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := &kvtest.Options{Nodes: 2, Stall: time.Minute, Configure: func(i int, o *kvstore.Options) { o.Proxy, o.MaxKeyBytes = i == 1, 60000 }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		awaitMembers(c, 2)
		f, owner := follow(c, c.Node(1), flags), c.Node(0).DB()
		f.tells(soon, "caught_up")
		c.Cut(1, 0)
		for i := range 350 { // 16 MiB of keys
			put(c, owner, flags.Key(fmt.Sprint(i, strings.Repeat("k", 50000))), "v")
		}
		require.Zero(c.T, owner.Metrics().WatchLinks)
		c.Heal()
		within(c, time.Minute, "all are told", func() bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			return len(f.values) == 350
		})
	})
}

// TestHotKey: a thousand watchers are woken forty times a second, and all get the last value.
func TestHotKey(t *testing.T) {
	alone(t, func(c *kvtest.Cluster, w kvstore.Watcher, closeIt func() error) {
		const watchers, puts = 1000, 60
		db := c.Node(0).DB()
		putOther := func() float64 { return testing.AllocsPerRun(50, func() { put(c, db, "other", "v") }) }
		unwatched := putOther()
		var told, done atomic.Int64
		for range watchers {
			go func() {
				for e := range w.Watch(ctx, kvstore.Key("hot")) {
					told.Add(1)
					if string(e.Value) == fmt.Sprint(puts-1) {
						done.Add(1)
						return
					}
				}
			}()
		}
		within(c, time.Second, "all have caught up", func() bool { return told.Load() == watchers })
		if !effort.Race { // The detector has pools drop items at random, so the counts vary.
			require.LessOrEqual(c.T, putOther(), unwatched+1)
		}
		began := time.Now()
		for i := range puts {
			put(c, db, "hot", fmt.Sprint(i))
			time.Sleep(5 * time.Millisecond)
		}
		within(c, time.Second, "all have the last value", func() bool { return done.Load() == watchers })
		require.Less(c.T, told.Load(), int64(watchers*(4+40*time.Since(began).Seconds())))
	})
}

// TestManyWatches: there may be more than a node has workers, or a connection pending calls.
func TestManyWatches(t *testing.T) {
	effort.SkipInQuickRun(t)
	kvtest.Run(t, 1, &kvtest.Options{Stall: time.Minute}, func(c *kvtest.Cluster) {
		const watches = 5 * wire.MaxCalls
		c.Settle()
		cl := c.Client(nil, 0)
		var caughtUp, stored atomic.Int64
		for i := range watches {
			go func() {
				for e := range cl.Watch(ctx, kvstore.Key(fmt.Sprint(i))) {
					if e.Kind == kvstore.CaughtUp {
						caughtUp.Add(1)
					} else if e.Kind == kvstore.Stored {
						stored.Add(1)
					}
				}
			}()
		}
		defer cl.Close()
		within(c, time.Minute, "all have caught up", func() bool { return caughtUp.Load() >= watches })
		before := c.Node(0).DB().Metrics().Transport.BytesOut
		time.Sleep(10 * time.Second)
		require.Less(c.T, c.Node(0).DB().Metrics().Transport.BytesOut-before, uint64(100<<10), "idle watches send nothing")
		for i := range 20 {
			began := time.Now()
			put(c, cl, fmt.Sprint(i), "v")
			require.Less(c.T, time.Since(began), soon)
		}
		within(c, soon, "the puts are told", func() bool { return stored.Load() == 20 })
		require.EqualValues(c.T, watches, caughtUp.Load())
	})
}

// TestStateLargerThanAMessage: it comes in pages, and the proof behind them.
func TestStateLargerThanAMessage(t *testing.T) {
	alone(t, func(c *kvtest.Cluster, w kvstore.Watcher, _ func() error) {
		for i := range 5 {
			put(c, c.Node(0).DB(), flags.Key(fmt.Sprint(i)), strings.Repeat("v", 1<<20))
		}
		f := follow(c, w, flags)
		f.ends(time.Second, "caught_up")
		require.Len(c.T, f.told(), 6)
		follow(c, w, flags, f.last().Cursor()).tells(time.Second, "caught_up")
	})
}

// TestClose waits for no loop, and may be called by one.
func TestClose(t *testing.T) {
	alone(t, func(c *kvtest.Cluster, w kvstore.Watcher, closeIt func() error) {
		idle, blocked := follow(c, w, flags), make(chan struct{})
		defer close(blocked)
		go func() {
			for range w.Watch(ctx, flags) {
				<-blocked
			}
		}()
		idle.tells(soon, "caught_up")
		var ended []error
		for _, err := range w.Watch(ctx, flags) {
			require.NoError(c.T, closeIt())
			ended = append(ended, err)
		}
		require.Len(c.T, ended, 2)
		require.ErrorIs(c.T, ended[1], kvstore.ErrClosed)
		late := follow(c, w, flags)
		time.Sleep(soon)
		require.ErrorIs(c.T, idle.ended(), kvstore.ErrClosed)
		require.ErrorIs(c.T, late.ended(), kvstore.ErrClosed)
	})
}

// TestManyTombstones: keys that are deleted do not keep a watch from beginning.
func TestManyTombstones(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.WatchBytes = 3 << 19 }}
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		for batch := range 3 {
			var b kvstore.Batch
			for i := range kvstore.MaxBatch {
				b.Delete(flags.Key(fmt.Sprint(batch, "-", i)))
			}
			require.NoError(c.T, c.Node(0).DB().Apply(ctx, &b, kvstore.All))
		}
		put(c, c.Node(0), key, "1")
		follow(c, c.Node(0), flags).tells(3*time.Second, "k=1", "caught_up")
	})
}
