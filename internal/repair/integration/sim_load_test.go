//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// makeUneven has all disks take 3 ms longer for a sync, in four steps of five.
func makeUneven(c *kvtest.Cluster, step int) {
	for n := range c.Nodes() {
		c.SlowDisk(n, time.Duration(min(step%5, 1))*3*time.Millisecond)
	}
}

// TestSimCatchesUpUnderLoad: on disks whose latency varies, the log never seems to have room. A node gets what it
// has missed all the same, in little more than the time that it was away, while the writes go on.
func TestSimCatchesUpUnderLoad(t *testing.T) {
	effort.SkipInQuickRun(t)
	const tick, keysOfTick, outage = 50 * time.Millisecond, 4, 30 * time.Second
	for how, hintBytes := range map[string]int64{"hints": 0, "comparisons": 1} {
		t.Run(how, func(t *testing.T) {
			o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes, o.HintBytes = 128<<20, hintBytes }}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				c.Ready()
				ticks, slowest := 0, time.Duration(0)
				write := func() {
					time.Sleep(tick)
					ticks++
					makeUneven(c, ticks/4)
					var b kvstore.Batch
					for i := range keysOfTick {
						b.Put(fmt.Sprint("key", ticks, "/", i), make([]byte, 5000))
					}
					began := c.Now()
					require.NoError(c.T, c.Node(0).DB().Apply(ctx, &b))
					slowest = max(slowest, c.Now()-began)
				}
				c.Stop(2)
				for until := c.Now() + outage; c.Now() < until; {
					write()
				}
				c.Restart(2)
				back := c.Now()
				for ticks%20 != 0 || sumOf(c, lag) > 0 {
					write()
					require.Less(c.T, c.Now()-back, outage+30*time.Second)
				}
				c.T.Logf("whole after %v; the slowest write took %v", c.Now()-back, slowest)
				require.Less(c.T, slowest, 50*time.Millisecond)
				c.Settle()
				require.Len(c.T, sim.LocalRecords(c, 2), ticks*keysOfTick)
			})
		})
	}
}

// TestSimMissedWritesArriveOnce lets a node miss slightly more writes than fit into the hints. Anti-entropy must
// fetch only the rest.
func TestSimMissedWritesArriveOnce(t *testing.T) {
	const missed, valueBytes = 600, 5000
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.MemoryBytes = 64 << 20
		o.HintBytes = missed / 2 * valueBytes * 9 / 10
		o.Partitions = 16
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		c.Stop(2)
		for i := range missed {
			_, err := c.Node(i%2).DB().Put(ctx, fmt.Sprint("key", i), make([]byte, valueBytes))
			require.NoError(c.T, err)
		}
		time.Sleep(time.Second)
		c.Restart(2)
		for back := c.Now(); sumOf(c, lag) > 0; time.Sleep(50 * time.Millisecond) {
			for _, n := range c.Nodes() {
				probe.ReportWriteLatency(n.DB(), 100*time.Millisecond)
			}
			require.Less(c.T, c.Now()-back, 2*time.Minute)
		}
		require.Len(c.T, sim.LocalRecords(c, 2), missed)
		require.Less(c.T, c.Node(2).DB().Metrics().ExchangedReceived, uint64(missed/8))
	})
}

// lag is above 0 while a node keeps something for another, or lacks something itself.
func lag(m kvstore.Metrics) uint64 { return uint64(m.HintAge + m.CatchUpAge) }

// TestSimWeek: sessions come and expire for a week, on uneven disks, and every night another node is away for two
// hours. Each morning all debts are paid, and no day needs much more disk or memory than the first ones.
func TestSimWeek(t *testing.T) {
	if !effort.IsTortureRun() {
		t.Skip("takes minutes; set KVTEST_SIZE=torture")
	}
	const days, firstDays, step = 7, 3, 30 * time.Second // in the first days each node has been away once
	const leaves, returns, caughtUp = 2, 4, 5            // hours of the day
	o := &kvtest.Options{Stall: 2 * time.Minute, Configure: func(_ int, o *kvstore.Options) {
		o.GossipInterval, o.SuspectAfter = 5*time.Second, 30*time.Second
		o.MemoryBytes, o.HintBytes = 4<<20, 256<<10 // half of an outage leaves hints, and the rest marks
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		draw, steps, usual := rand.NewChaCha8([32]byte{}), 0, map[string]uint64{}
		for day := range days {
			away, peaks := day%3, map[string]uint64{}
			for hour := range 24 {
				switch hour {
				case leaves:
					c.Crash(away)
				case returns:
					c.Restart(away)
				}
				for range time.Hour / step {
					time.Sleep(step)
					steps++
					makeUneven(c, steps)
					require.NoError(c.T, c.Node((away+1)%3).DB().Apply(ctx, visits(draw, steps)))
					if hour < leaves || hour >= caughtUp {
						requireNoOldDebts(c)
					}
				}
				for name, n := range footprint(c) {
					peaks[name] = max(peaks[name], n)
				}
			}
			c.T.Logf("day %d: %v", day+1, peaks)
			for name, n := range peaks {
				if day < firstDays {
					usual[name] = max(usual[name], n)
				}
				require.LessOrEqual(c.T, n, usual[name]*5/4, "%s on day %d", name, day+1)
			}
		}
	})
}

// visits are the writes of one step: sessions that last an hour, and of which one ends early, and a key that stays.
func visits(draw *rand.ChaCha8, step int) *kvstore.Batch {
	var b kvstore.Batch
	value := make([]byte, 200)
	for i := range 8 {
		_, _ = draw.Read(value)
		b.Put(fmt.Sprint("session", step, "/", i), value, kvstore.TTL(time.Hour))
	}
	b.Delete(fmt.Sprint("session", step-10, "/", 0))
	b.Put(fmt.Sprint("user", draw.Uint64()%100), value)
	return &b
}

func requireNoOldDebts(c *kvtest.Cluster) {
	c.T.Helper()
	for _, n := range c.Running() {
		m := n.DB().Metrics()
		require.Less(c.T, m.HorizonAge, time.Minute, "at %v", c.Now())
		require.Less(c.T, max(m.HintAge, m.CatchUpAge, m.MoveAge, m.Engine.DebtAge), time.Minute, "at %v:\n%v", c.Now(), m)
	}
}

// footprint is what the cluster holds now. The heap includes the simulated disks.
func footprint(c *kvtest.Cluster) map[string]uint64 {
	var heap runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&heap)
	all := map[string]uint64{"heap": heap.HeapAlloc, "goroutines": uint64(runtime.NumGoroutine())}
	for _, n := range c.Running() {
		e := n.DB().Metrics().Engine
		all["disk"] += uint64(n.Disk().Used())
		all["records"] += e.Records + e.MemtableRecords
		all["engine memory"] += uint64(e.MemtableBytes + e.IdleMemoryBytes + e.CacheBytes + e.MetadataBytes)
	}
	return all
}
