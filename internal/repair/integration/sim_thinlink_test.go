//go:build system || invariants

package integration_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
)

// TestSimRecordThatOutlastsARequest has node 2 behind a link on which one record takes 1.5 times MaxRequest.
func TestSimRecordThatOutlastsARequest(t *testing.T) {
	const size = 600_000
	o := &kvtest.Options{Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.MaxRequest, o.Partitions = time.Second, 4 }}
	o.Link = func(from, to int) kvtest.Link {
		if to != 2 {
			return kvtest.Link{}
		}
		return kvtest.Link{Name: string(rune('a' + from)), BytesPerSecond: 400_000, Delay: time.Millisecond}
	}
	t.Run("a hint", func(t *testing.T) {
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			c.Settle()
			c.Stop(2)
			sim.PutIncompressible(c, 1, size, kvstore.Quorum)
			c.Restart(2)
			sim.AwaitHintsDelivered(c, 30*time.Second)
		})
	})
	t.Run("an exchange", func(t *testing.T) {
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			c.Settle()
			now := time.Now()
			for i := range 2 {
				require.NoError(c.T, probe.FillEngine(c.Node(i).DB(), now, 1, size, func(_ int, stamp uint64) uint64 { return stamp }))
			}
			// Both tries end before the others begin exchanges of their own, which would bring the record.
			db := c.Node(2).DB()
			_, err := probe.RunAntiEntropy(db)
			require.ErrorIs(c.T, err, kvstore.ErrTimeout)
			time.Sleep(time.Second)
			_, err = probe.RunAntiEntropy(db)
			require.NoError(c.T, err)
			require.EqualValues(c.T, 1, db.Metrics().ExchangedReceived)
		})
	})
	t.Run("a page", func(t *testing.T) {
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			c.Settle()
			sim.PutIncompressible(c, 1, size, kvstore.Quorum)
			sim.RestartWithEmptyDisk(c, 2)
			sim.WaitUntil(c, time.Minute, "the replacement", func() bool { return probe.IsReplacingLostNode(c.Node(2).DB()) })
			sim.AwaitDataRecovered(c, 3*time.Minute)
			require.Len(c.T, sim.LocalRecords(c, 2), 1)
		})
	})
}

// TestSimLongStepEndsWithItsMember asks a frozen member for a step that may take ten minutes.
func TestSimLongStepEndsWithItsMember(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{}, func(t *testing.T, c *kvtest.Cluster) {
		asker, frozen := probe.Cluster(c.Node(0).DB()), probe.UID(c.Node(2).DB())
		c.Freeze(2, time.Minute)
		a := asker.AskWithAdaptiveTimeout(t.Context(), 6, frozen, asker.View().Number, replica.OpRead, nil)
		require.Error(t, a.Err)
		require.Less(t, a.Took, 15*time.Second)
		time.Sleep(time.Minute)
	})
}

// TestSimRecoveryGoesOnWhereItWas takes a source away more often than a recovery could end.
func TestSimRecoveryGoesOnWhereItWas(t *testing.T) {
	var slow atomic.Bool
	o := &kvtest.Options{Stall: time.Hour, Configure: func(i int, o *kvstore.Options) {
		o.Partitions, o.MemoryBytes = 4, 2<<20
		if i != 2 {
			o.FS = sim.ThrottleReads(o.FS, 50_000, slow.Load)
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutIncompressible(c, 1000, 1000, kvstore.All)
		time.Sleep(sim.TwoRounds)
		sim.Flush(c, 0, 1, 2)
		c.Stop(2)
		for _, name := range sim.TableFilePaths(c, 2) {
			sim.CorruptFile(c, 2, name)
		}
		slow.Store(true)
		c.Restart(2)
		sim.WaitUntil(c, time.Minute, "the damage", func() bool { return sim.CountIncompletePartitions(c) > 0 })
		outages := 0
		for ; sim.CountIncompletePartitions(c) > 0; outages++ {
			require.Less(c.T, outages, 30)
			time.Sleep(25 * time.Second)
			c.Partition([]int{0, 1}, []int{2})
			time.Sleep(20 * time.Second)
			c.Heal()
		}
		slow.Store(false)
		require.Greater(c.T, outages, 2)
		sim.RequireSameRecords(c, 0, 2)
	})
}

// TestSimRecoveryWithSourcesThatOutlastARequest has busy sources whose syncs take longer than MaxRequest.
func TestSimRecoveryWithSourcesThatOutlastARequest(t *testing.T) {
	o := &kvtest.Options{Stall: time.Hour, Configure: func(_ int, o *kvstore.Options) { o.MaxRequest, o.Partitions = time.Second, 4 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutIncompressible(c, 10, 100, kvstore.All)
		var healed atomic.Bool
		var writers sync.WaitGroup
		defer writers.Wait()
		defer healed.Store(true)
		for i := range 2 {
			c.SlowDisk(i, 1500*time.Millisecond)
			defer c.SlowDisk(i, 0)
			db := c.Node(i).DB()
			for range 2 { // One of them always waits for the next sync.
				writers.Go(func() {
					for !healed.Load() {
						_ = probe.StoreLocally(db, "busy", nil, probe.Store(db).Clock.TimestampForMessage())
						time.Sleep(time.Millisecond)
					}
				})
				time.Sleep(100 * time.Millisecond)
			}
		}
		sim.RestartWithEmptyDisk(c, 2)
		sim.WaitUntil(c, 3*time.Minute, "the replacement", func() bool { return probe.IsReplacingLostNode(c.Node(2).DB()) })
		sim.AwaitDataRecovered(c, 3*time.Minute)
		require.GreaterOrEqual(c.T, len(sim.LocalRecords(c, 2)), 10)
	})
}
