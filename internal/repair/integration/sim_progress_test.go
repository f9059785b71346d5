//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A slowCluster has owners whose tables take about a minute to read, a spare owner, and a spare proxy.
type slowCluster struct {
	*kvtest.Cluster
	owners int
	isSlow atomic.Bool
	// bucket, once set, is the archive of each node that starts.
	bucket *kvtest.Bucket
	// proxyStep counts the calls of changeProxy.
	proxyStep int
}

const slowKeys = 1000

func runSlowCluster(t *testing.T, owners, replicas, partitions int, test func(c *slowCluster)) {
	s := &slowCluster{owners: owners}
	o := &kvtest.Options{Nodes: owners, Spares: 2, Stall: time.Hour, Configure: func(i int, o *kvstore.Options) {
		o.N = replicas
		o.Partitions = partitions
		o.MemoryBytes = 2 << 20
		o.Proxy = i == owners+1
		o.FS = sim.ThrottleReads(o.FS, 25_000, s.isSlow.Load)
		if s.bucket != nil {
			o.Archive = &kvstore.Archive{Bucket: s.bucket, Unencrypted: true}
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		s.Cluster = c
		sim.AwaitStableMembership(c)
		sim.PutIncompressible(c, slowKeys, 1000, kvstore.All)
		time.Sleep(sim.TwoRounds)
		for i := range owners {
			sim.Flush(c, i)
			s.restart(i) // This empties the cache.
		}
		time.Sleep(sim.TwoRounds)
		defer s.isSlow.Store(false)
		test(s)
	})
}

func (c *slowCluster) restart(node int) {
	c.Stop(node)
	c.Restart(node)
	c.Settle()
}

func (c *slowCluster) epoch() uint64 { return probe.Store(c.Node(0).DB()).Place().Number }

func (c *slowCluster) metrics(node int) kvstore.Metrics { return c.Node(node).DB().Metrics() }

// changeProxy has the proxy join, restart or leave, in turn.
func (c *slowCluster) changeProxy() {
	proxy := c.owners + 1
	switch c.proxyStep % 3 {
	case 0:
		c.Restart(proxy)
	case 1:
		c.Stop(proxy)
		c.Restart(proxy)
	case 2:
		require.NoError(c.T, c.Node(proxy).DB().Ready(ctx))
		require.NoError(c.T, c.Node(proxy).DB().Leave(ctx))
		c.Stop(proxy)
		c.Retire(proxy)
	}
	c.proxyStep++
}

// startRebuild replaces the disk of node 2.
func (c *slowCluster) startRebuild() (isDone func() bool) {
	c.isSlow.Store(true)
	sim.RestartWithEmptyDisk(c.Cluster, 2)
	return c.hasRecovered
}

// startRecovery corrupts the tables of node 2, which then recovers by exchanges.
func (c *slowCluster) startRecovery() (isDone func() bool) {
	c.corruptTables()
	c.isSlow.Store(true)
	return c.hasRecovered
}

func (c *slowCluster) corruptTables() {
	sim.Flush(c.Cluster, 2)
	for _, name := range sim.TableFilePaths(c.Cluster, 2) {
		sim.CorruptFile(c.Cluster, 2, name)
	}
	_ = probe.Scrub(c.Node(2).DB()) // It reports the damage.
}

func (c *slowCluster) hasRecovered() bool {
	m := c.metrics(2)
	return m.Healed > 0 && m.Incomplete == 0
}

func (c *slowCluster) startMove() (isDone func() bool) {
	c.isSlow.Store(true)
	c.Restart(c.owners)
	return func() bool {
		place := probe.Store(c.Node(c.owners).DB()).Place()
		return place != nil && place.Owned.Len() > 0
	}
}

func (c *slowCluster) startCall(call func()) (isDone func() bool) {
	c.isSlow.Store(true)
	done := make(chan struct{})
	go func() {
		defer close(done)
		call()
	}()
	return func() bool { return sim.IsClosed(done) }
}

func (c *slowCluster) startRepair() (isDone func() bool) {
	return c.startCall(func() {
		var last kvstore.Progress
		for p, err := range c.Node(0).DB().Repair(ctx, kvstore.RepairWith("n1")) {
			assert.NoError(c.T, err)
			last = p
		}
		assert.Equal(c.T, last.Total, last.Partitions)
	})
}

func (c *slowCluster) startWatch() (isDone func() bool) {
	return c.startCall(func() {
		for e, err := range c.Node(0).DB().Watch(ctx, kvstore.Prefix("k99")) {
			if !assert.NoError(c.T, err) || e.Kind == kvstore.CaughtUp {
				return
			}
		}
	})
}

// startDailyComparison stores the position of an unfinished comparison, which a node resumes when it starts.
func (c *slowCluster) startDailyComparison() (isDone func() bool) {
	starter, peer := 0, 1
	if probe.UID(c.Node(1).DB()) < probe.UID(c.Node(0).DB()) {
		starter, peer = 1, 0
	}
	key := fmt.Sprintf("%s%016x", store.KeyVerify, probe.UID(c.Node(peer).DB()))
	require.NoError(c.T, probe.Store(c.Node(starter).DB()).Keys.Set(store.Uint64KeyUpdate(key, 1)))
	c.restart(starter)
	c.isSlow.Store(true)
	return func() bool { return probe.Store(c.Node(starter).DB()).Keys.Get(key) == nil }
}

func (c *slowCluster) startBaseBackup() (isDone func() bool) {
	c.bucket = &kvtest.Bucket{}
	for i := range c.owners {
		c.Stop(i)
	}
	for i := range c.owners {
		c.Restart(i)
	}
	c.isSlow.Store(true)
	c.Ready()
	return func() bool {
		s, err := c.Node(0).DB().Status(ctx)
		return err == nil && !s.Archive.RestorableFrom.IsZero()
	}
}

// TestSimJobsKeepProgress checks that no long job takes much longer while a proxy keeps joining, restarting and leaving.
func TestSimJobsKeepProgress(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, job := range []struct {
		name  string
		start func(*slowCluster) (isDone func() bool)
	}{
		{"rebuild", (*slowCluster).startRebuild},
		{"recovery", (*slowCluster).startRecovery},
		{"move", (*slowCluster).startMove},
		{"repair", (*slowCluster).startRepair},
		{"daily comparison", (*slowCluster).startDailyComparison},
		{"base backup", (*slowCluster).startBaseBackup},
		{"watch", (*slowCluster).startWatch},
	} {
		t.Run(job.name, func(t *testing.T) {
			var alone time.Duration
			runSlowCluster(t, 3, 3, 2, func(c *slowCluster) {
				isDone := job.start(c)
				began := c.Now()
				sim.WaitUntil(c.Cluster, time.Hour, "the job", isDone)
				alone = c.Now() - began
			})
			runSlowCluster(t, 3, 3, 2, func(c *slowCluster) {
				isDone := job.start(c)
				began, epoch := c.Now(), c.epoch()
				for ; !isDone(); time.Sleep(time.Second) {
					if !assert.Less(c.T, c.Now()-began, alone*5/4+10*time.Second, "alone it takes %v", alone) {
						break
					}
					c.changeProxy()
				}
				t.Logf("%v alone, %v with %d epochs", alone, c.Now()-began, c.epoch()-epoch)
				assert.Greater(c.T, c.epoch()-epoch, uint64(5))
				c.isSlow.Store(false)
				sim.WaitUntil(c.Cluster, time.Hour, "the job", isDone)
				sim.AwaitConvergence(c.Cluster, 5*time.Minute)
			})
		})
	}
}

// TestSimWatchDuringMove checks that a proxy's epochs do not make a watch list its keys again while data moves.
func TestSimWatchDuringMove(t *testing.T) {
	effort.SkipInQuickRun(t)
	runSlowCluster(t, 3, 3, 2, func(c *slowCluster) {
		hasMoved := c.startMove()
		sim.WaitUntil(c.Cluster, time.Minute, "the move", func() bool { return c.metrics(3).MoveAge > 0 })
		caughtUp := make(chan struct{})
		hasSeenWrite := c.startCall(func() {
			for e, err := range c.Node(0).DB().Watch(ctx, kvstore.Key("watched")) {
				if !assert.NoError(c.T, err) || e.Kind == kvstore.Stored {
					return
				}
				if e.Kind == kvstore.CaughtUp && !sim.IsClosed(caughtUp) {
					close(caughtUp)
				}
			}
		})
		<-caughtUp
		time.Sleep(3 * time.Second)
		listings := c.metrics(0).WatchListings
		for range 3 {
			c.changeProxy()
			time.Sleep(time.Second)
		}
		assert.False(c.T, hasMoved())
		assert.Equal(c.T, listings, c.metrics(0).WatchListings)
		sim.PutTestValue(c.Cluster, 1, "watched", 1)
		sim.WaitUntil(c.Cluster, time.Minute, "the event", hasSeenWrite)
	})
}

// TestSimRepairOutlastsAMove has some partitions move away in the middle of a repair.
func TestSimRepairOutlastsAMove(t *testing.T) {
	effort.SkipInQuickRun(t)
	runSlowCluster(t, 3, 3, 16, func(c *slowCluster) {
		c.isSlow.Store(true)
		var steps []kvstore.Progress
		for p, err := range c.Node(0).DB().Repair(ctx, kvstore.RepairWith("n1")) {
			require.NoError(c.T, err)
			if steps == nil {
				c.isSlow.Store(false)
				c.Restart(3)
				sim.AwaitStableMembership(c.Cluster)
			}
			steps = append(steps, p)
		}
		require.Less(c.T, steps[0].Partitions, 8)
		require.Equal(c.T, 16, steps[len(steps)-1].Partitions)
	})
}

// TestSimRepairRetriesAnExchange has a move begin while a repair's exchange is reading.
func TestSimRepairRetriesAnExchange(t *testing.T) {
	effort.SkipInQuickRun(t)
	runSlowCluster(t, 3, 3, 16, func(c *slowCluster) {
		isDone := c.startRepair()
		time.Sleep(2 * time.Second)
		hasMoved := c.startMove()
		sim.WaitUntil(c.Cluster, time.Minute, "the move", func() bool { return c.metrics(3).MoveAge > 0 })
		require.False(c.T, isDone())
		sim.WaitUntil(c.Cluster, time.Hour, "the repair", isDone)
		sim.WaitUntil(c.Cluster, time.Hour, "the move", hasMoved)
		require.NotZero(c.T, c.metrics(0).FailedExchanges)
	})
}

// awaitHalf waits until node 2 has durably stored about half of the records.
func (c *slowCluster) awaitHalf() {
	sim.WaitUntil(c.Cluster, time.Hour, "half of the records", func() bool { return c.metrics(2).ExchangedReceived > slowKeys/2 })
	require.False(c.T, c.hasRecovered())
}

// TestSimRebuildRestartsAfterALoss has a node lose the part of a partition that it has already rebuilt.
func TestSimRebuildRestartsAfterALoss(t *testing.T) {
	effort.SkipInQuickRun(t)
	missingKeys := func(t *testing.T) (missing int) {
		runSlowCluster(t, 3, 3, 1, func(c *slowCluster) {
			c.startRebuild()
			c.awaitHalf()
			c.Stop(1)
			time.Sleep(30 * time.Second)
			c.isSlow.Store(false)
			c.corruptTables()
			c.Restart(1)
			sim.WaitUntil(c.Cluster, time.Hour, "the rebuild", c.hasRecovered)
			missing = slowKeys - len(sim.LocalRecords(c.Cluster, 2))
		})
		return missing
	}
	require.Zero(t, missingKeys(t))
	t.Run("without RecoveryLosses", func(t *testing.T) {
		sim.DisableRule(t, defences.KeptProgressLosses)
		require.NotZero(t, missingKeys(t))
	})
}

// TestSimRebuildRestartsWithOtherOwners checks that a node keeps nothing from before a change of a partition's owners or
// of a source's directory.
func TestSimRebuildRestartsWithOtherOwners(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, change := range []struct {
		name   string
		owners int
		begin  func(c *slowCluster)
	}{
		{"a move", 3, func(c *slowCluster) {
			c.Restart(3)
		}},
		{"a replaced source", 5, func(c *slowCluster) {
			sim.RestartWithEmptyDisk(c.Cluster, 1)
		}},
	} {
		recordsAfterChange := func(t *testing.T) (records uint64) {
			runSlowCluster(t, change.owners, change.owners, 2, func(c *slowCluster) {
				c.startRebuild()
				sim.WaitUntil(c.Cluster, time.Hour, "a part of the records", func() bool { return c.metrics(2).ExchangedReceived > slowKeys/5 })
				epoch := c.epoch()
				change.begin(c)
				sim.WaitUntil(c.Cluster, time.Minute, "the change", func() bool {
					return probe.Store(c.Node(2).DB()).Place().ChangedSince(epoch).Has(0)
				})
				before := c.metrics(2)
				require.Zero(c.T, before.Healed)
				c.isSlow.Store(false)
				sim.WaitUntil(c.Cluster, time.Hour, "the rebuild", c.hasRecovered)
				records = c.metrics(2).ExchangedReceived - before.ExchangedReceived
				sim.AwaitStableMembership(c.Cluster)
				sim.AwaitDataRecovered(c.Cluster, time.Hour)
				sim.AwaitConvergence(c.Cluster, 5*time.Minute)
			})
			return records
		}
		t.Run(change.name, func(t *testing.T) {
			require.GreaterOrEqual(t, recordsAfterChange(t), uint64(slowKeys))
			t.Run("without RecoveryOwners", func(t *testing.T) {
				sim.DisableRule(t, defences.KeptProgressOwners)
				require.Less(t, recordsAfterChange(t), uint64(slowKeys))
			})
		})
	}
}

// TestSimRecoveryBesideAMove has a move begin that concerns only some of the partitions under recovery.
func TestSimRecoveryBesideAMove(t *testing.T) {
	effort.SkipInQuickRun(t)
	firstRecovered := func(t *testing.T) (recovered, unchanged int) {
		runSlowCluster(t, 3, 3, 16, func(c *slowCluster) {
			c.startRecovery()
			c.awaitHalf()
			epoch := c.epoch()
			c.Restart(3)
			sim.WaitUntil(c.Cluster, time.Hour, "the first partitions", func() bool { return c.metrics(2).Healed > 0 })
			recovered = int(c.metrics(2).Healed)
			unchanged = 16 - probe.Store(c.Node(2).DB()).Place().ChangedSince(epoch).Len()
			c.isSlow.Store(false)
			sim.AwaitStableMembership(c.Cluster)
			sim.AwaitDataRecovered(c.Cluster, time.Hour)
			sim.AwaitConvergence(c.Cluster, 5*time.Minute)
		})
		return recovered, unchanged
	}
	recovered, unchanged := firstRecovered(t)
	require.Equal(t, unchanged, recovered)
	t.Run("without RecoveryOwners", func(t *testing.T) {
		sim.DisableRule(t, defences.KeptProgressOwners)
		recovered, unchanged := firstRecovered(t)
		require.Greater(t, recovered, unchanged)
	})
}

// TestSimCatchUpStall checks that the stall stays short while a recovery advances, and grows while a source is down.
func TestSimCatchUpStall(t *testing.T) {
	effort.SkipInQuickRun(t)
	for name, start := range map[string]func(*slowCluster) func() bool{
		"rebuild":  (*slowCluster).startRebuild,
		"recovery": (*slowCluster).startRecovery,
	} {
		t.Run(name, func(t *testing.T) {
			runSlowCluster(t, 3, 3, 1, func(c *slowCluster) {
				const warning = "n2 has made no progress in catching up for"
				isDone := start(c)
				c.awaitHalf()
				m := c.metrics(2)
				require.Less(c.T, m.CatchUpStall, m.CatchUpAge/2)
				c.Stop(1)
				time.Sleep(32 * time.Minute)
				require.Greater(c.T, c.metrics(2).CatchUpStall, 31*time.Minute)
				require.Contains(c.T, sim.Status(c.Cluster, 2).Advice, warning)

				c.Restart(1)
				sim.WaitUntil(c.Cluster, time.Minute, "progress", func() bool { return c.metrics(2).CatchUpStall < time.Minute })
				s := sim.Status(c.Cluster, 2)
				require.Contains(c.T, s.String(), "n2 has been catching up for")
				require.NotContains(c.T, s.Advice, "catching up")
				sim.WaitUntil(c.Cluster, time.Hour, "the end", isDone)
				time.Sleep(sim.TwoRounds)
				require.Zero(c.T, c.metrics(2).CatchUpStall)
			})
		})
	}
}
