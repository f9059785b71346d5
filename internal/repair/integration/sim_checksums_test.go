//go:build system || invariants

package integration_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"testing"
	"time"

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

// calledBy reports whether a function with that in its name is among the callers.
func calledBy(name string) bool { return bytes.Contains(debug.Stack(), []byte(name)) }

// countRepairReads adds to read what the node's exchanges and rounds read of its tables. Compactions and
// surveys read them too.
func countRepairReads(o *kvstore.Options, read *atomic.Int64) {
	o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") && calledBy("internal/repair.") {
			read.Add(int64(op.Len))
		}
		return nil
	})
}

// TestSimChecksumsReadNothing: replicas that agree prove it without reading what they have written, in a
// new cluster and also after a restart. Without checksums they read it many times.
func TestSimChecksumsReadNothing(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, valueBytes, seconds = 20, 1000, 65
	// reread is the ratio of the bytes that a node reads for that to those that were put.
	reread := func(t *testing.T) (ratio float64) {
		var read atomic.Int64
		o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
			if i == 0 {
				countRepairReads(o, &read)
			}
		}}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			c.Ready()
			random, value, n := rand.NewChaCha8([32]byte{}), make([]byte, valueBytes), 0
			write := func(seconds int) {
				for range seconds {
					var b kvstore.Batch
					for range keys {
						_, _ = random.Read(value)
						n++
						b.Put(fmt.Sprint("key", n), value)
					}
					require.NoError(c.T, c.Node(0).DB().Apply(ctx, &b, kvstore.All))
					require.NoError(c.T, probe.Flush(c.Node(0).DB()))
					time.Sleep(time.Second)
				}
			}
			write(20)
			first := read.Load()
			c.Crash(1)
			c.Restart(1)
			c.Ready()
			write(80)
			before, rounds := read.Load(), c.Node(0).DB().Metrics().Rounds
			write(seconds)
			require.GreaterOrEqual(c.T, c.Node(0).DB().Metrics().Rounds, rounds+2)
			ratio = float64(first+read.Load()-before) / (keys * valueBytes * seconds)
			c.T.Logf("%.2f bytes read for each that was put", ratio)
		})
		return ratio
	}
	require.Zero(t, reread(t))
	t.Run("the rule is needed", func(t *testing.T) {
		sim.DisableRule(t, defences.EqualChecksums)
		require.Greater(t, reread(t), 4.0)
	})
}

// TestSimChecksumsOfTwo: while the third owner is away, no round makes checksums known or equal again. The other two
// stop reading all the same once they have found their records equal, and still notice the next write that one misses.
func TestSimChecksumsOfTwo(t *testing.T) {
	var read atomic.Int64
	sim.Run(t, 1, &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { countRepairReads(o, &read) }}, func(c *kvtest.Cluster) {
		c.Ready()
		c.Crash(2)
		db, round := c.Node(0).DB(), 0
		write := func() (reread int64) {
			before := read.Load()
			for range 6 {
				round++
				sim.FillWithIncompressibleValues(c.T, db, fmt.Sprint("key", round, "/"), 20, 100)
				require.NoError(c.T, probe.Flush(db))
				time.Sleep(5 * time.Second)
			}
			return read.Load() - before
		}
		require.Zero(c.T, write())
		c.Stop(1)
		c.Restart(1)
		require.NoError(c.T, c.Node(1).DB().Ready(ctx))
		require.Positive(c.T, write())
		require.Zero(c.T, write())

		require.NoError(c.T, probe.StoreLocally(db, "missed", []byte("value"), vclock.NewStamp(time.Now())))
		write()
		require.Contains(c.T, sim.LocalRecords(c, 1), "missed")
		require.Zero(c.T, write())
	})
}

// TestSimChecksumsOfAllWrites: owners sum causal and strong writes, deletes and overwrites alike, so that their
// rounds merge nothing.
func TestSimChecksumsOfAllWrites(t *testing.T) {
	sim.DisableRule(t, defences.ExchangeAtACut) // so that all exchanges are of merges
	o := &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) {
		if i%2 == 1 {
			o.Conflicts = kvstore.KeepSiblings
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		time.Sleep(sim.TwoRounds)
		before, horizon := exchanged(c), probe.HorizonOf(c.Node(sim.OwnersOf(c, "key0")[0]).DB(), "key0").Recorded
		for i := range 90 {
			db, key := c.Node(i%4).DB(), fmt.Sprint("key", i%7)
			_, err := db.Put(ctx, key, []byte("value"), kvstore.All, kvstore.TTL(time.Minute))
			require.NoError(c.T, err)
			_, err = db.Put(ctx, fmt.Sprint("strong", i), []byte("value"), kvstore.IfAbsent)
			require.NoError(c.T, err)
			if i%5 == 0 {
				require.NoError(c.T, db.Delete(ctx, key, kvstore.All))
			}
			time.Sleep(time.Second)
		}
		require.Greater(c.T, probe.HorizonOf(c.Node(sim.OwnersOf(c, "key0")[0]).DB(), "key0").Recorded, horizon)
		require.Equal(c.T, before.Exchanges, exchanged(c).Exchanges)
	})
}

// TestSimChecksumsUnknown: an owner misses deletes, and then all checksums are emptied. The next round must not
// take them for equal, or the others would purge the deletes.
func TestSimChecksumsUnknown(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.ExchangeAtACut)
	for name, upset := range map[string]func(c *kvtest.Cluster){
		"restarts": func(c *kvtest.Cluster) {
			for i := range 2 {
				c.Stop(i)
				c.Restart(i)
			}
		},
		"a new epoch": func(c *kvtest.Cluster) {
			for _, err := range c.Node(0).DB().Change(ctx, kvstore.Change{Weights: map[string]float64{"n0": 2}}) {
				require.NoError(c.T, err)
			}
		},
	} {
		stale := func(t *testing.T) (n int) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Ready()
				_, err := c.Node(0).DB().Put(ctx, "key", []byte("value"), kvstore.All)
				require.NoError(c.T, err)
				nextRound(c, 0, "key")
				nextRound(c, 0, "key")
				time.Sleep(time.Second)
				c.Partition([]int{2})
				require.NoError(c.T, c.Node(0).DB().Delete(ctx, "key"))
				time.Sleep(11 * time.Second) // so that nothing is sent again
				c.Heal()
				upset(c)
				time.Sleep(2 * sim.TwoRounds)
				require.Zero(c.T, sim.CompactAndCountTombstones(c))
				n = len(sim.LocalRecords(c, 2))
			})
			return n
		}
		t.Run(name, func(t *testing.T) {
			require.Zero(t, stale(t))
			sim.DisableRule(t, defences.EqualChecksumsUnknown)
			require.Positive(t, stale(t), "the rule is not needed")
		})
	}
}

// TestSimHorizonKeepsUp: on disks whose latency varies, which slows all background work down, the horizon
// follows the writes. So it does if every round has to merge everything.
func TestSimHorizonKeepsUp(t *testing.T) {
	const rate, ticks = 1000, 10
	keepsUp := func(t *testing.T) {
		sim.Run(t, 1, &kvtest.Options{Stall: time.Minute}, func(c *kvtest.Cluster) {
			c.Ready()
			db := c.Node(0).DB()
			for i := range 150 * ticks {
				time.Sleep(time.Second / ticks)
				makeUneven(c, i/ticks)
				var b kvstore.Batch
				for j := range rate / ticks {
					b.Put(fmt.Sprint("s", i, "/", j), []byte("a session"), kvstore.TTL(20*time.Second))
				}
				require.NoError(c.T, db.Apply(ctx, &b))
				require.Less(c.T, db.Metrics().HorizonAge, time.Minute)
			}
		})
	}
	effort.SkipInQuickRun(t)
	keepsUp(t)
	t.Run("without checksums", func(t *testing.T) {
		sim.DisableRule(t, defences.EqualChecksums)
		keepsUp(t)
	})
}

// TestSimBackgroundBytes: six nodes that take ten puts a second send little to find that they agree. Nor
// does a merge send the horizons of the partitions that it does not compare.
func TestSimBackgroundBytes(t *testing.T) {
	effort.SkipInQuickRun(t)
	const seconds = 60
	// rate is what all exchanges, and questions for checksums, send in a second.
	rate := func(t *testing.T) (bytes uint64) {
		sim.Run(t, 1, &kvtest.Options{Nodes: 6, Configure: func(i int, o *kvstore.Options) {
			o.Partitions, o.Zone = 4096, fmt.Sprint("zone", i%3)
		}}, func(c *kvtest.Cluster) {
			c.Ready()
			time.Sleep(sim.TwoRounds)
			before := exchanged(c)
			for i := range 10 * seconds {
				_, err := c.Node(i%6).DB().Put(ctx, fmt.Sprint("key", i), make([]byte, 100))
				require.NoError(c.T, err)
				time.Sleep(time.Second / 10)
			}
			after := exchanged(c)
			bytes = (after.Bytes - before.Bytes) / seconds
			c.T.Logf("%d bytes a second in %d exchanges", bytes, after.Exchanges-before.Exchanges)
		})
		return bytes
	}
	require.Less(t, rate(t), uint64(3000))
	t.Run("merges without checksums", func(t *testing.T) {
		sim.DisableRule(t, defences.EqualChecksums)
		sim.DisableRule(t, defences.ExchangeAtACut)
		require.Less(t, rate(t), uint64(5000))
	})
}
