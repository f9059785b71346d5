//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// byHand runs a scene on three owners, which all have "key" and have closed a round above it. The scene takes
// that round further, long before the first one that the nodes would run themselves.
func byHand(t *testing.T, set func(*kvstore.Options), scene func(c *kvtest.Cluster, step func(node int, step byte) error)) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.MaxRequest, o.Partitions = time.Second, 8
		if set != nil {
			set(o)
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 0, "key", 1)
		time.Sleep(2 * time.Second)
		round := probe.NewManualTombstoneGCRound(c.Node(0).DB())
		step := func(node int, step byte) error { return round(c.Node(node).DB(), step) }
		for node := range 3 {
			require.NoError(c.T, step(node, replica.RoundClose))
		}
		scene(c, step)
	})
}

// TestSimNoHorizonAfterFailedMerge: an owner that could not merge records nothing, even if it is asked to.
func TestSimNoHorizonAfterFailedMerge(t *testing.T) {
	byHand(t, nil, func(c *kvtest.Cluster, step func(int, byte) error) {
		c.Crash(2)
		sim.WaitUntil(c, time.Minute, "the end of the merge", func() bool { return errs.IsAny(step(0, replica.RoundMerge), errs.NotReady) })
		require.ErrorIs(c.T, step(0, replica.RoundRecord), errs.Invalid)
		require.Zero(c.T, probe.HorizonOf(c.Node(0).DB(), "key").Recorded)
	})
}

// TestSimMergeIsSynced: under an asynchronous policy an owner has on its disk all that it holds when it reports its
// merge. The others may purge from then on.
func TestSimMergeIsSynced(t *testing.T) {
	byHand(t, withAsyncSync, func(c *kvtest.Cluster, step func(int, byte) error) {
		require.NoError(c.T, c.Node(1).Delete(ctx, "key", kvstore.All))
		require.NoError(c.T, step(0, replica.RoundMerge))
		rebooted, err := lsm.Open(probe.DataDir("/node"), &lsm.Options{FS: c.Node(0).Disk().Strict(), MemoryBytes: 1 << 20})
		require.NoError(c.T, err)
		defer rebooted.Close()
		rec, _, err := rebooted.Read([]byte("key"))
		require.NoError(c.T, err)
		require.Equal(c.T, lsm.Tombstone, rec.Kind)
	})
}

// TestSimRecoveryTakesLowestHorizon: a round has ended at only one of the sources of a recovery. What the other one has
// sent is not known to be settled behind the higher horizon, so it must still be compared.
func TestSimRecoveryTakesLowestHorizon(t *testing.T) {
	byHand(t, nil, func(c *kvtest.Cluster, step func(int, byte) error) {
		for node := range 3 {
			require.NoError(c.T, step(node, replica.RoundMerge))
		}
		require.NoError(c.T, step(0, replica.RoundRecord))
		require.NoError(c.T, probe.EraseKeyAndMarkLost(c.Node(2).DB(), "key"))
		sim.AwaitDataRecovered(c, 10*time.Second)
		require.NotZero(c.T, probe.HorizonOf(c.Node(0).DB(), "key").Recorded)
		require.Zero(c.T, probe.HorizonOf(c.Node(2).DB(), "key").Recorded)
	})
}

// TestSimPageAcrossHorizon: a source refuses a page during whose scan its horizon has risen. It may have
// purged more than the page tells.
func TestSimPageAcrossHorizon(t *testing.T) {
	var slow atomic.Int64
	byHand(t, func(o *kvstore.Options) { sim.DelayTableReads(o, &slow) }, func(c *kvtest.Cluster, step func(int, byte) error) {
		require.NoError(c.T, step(0, replica.RoundMerge))
		sim.Flush(c, 0)
		slow.Store(int64(100 * time.Millisecond))
		asker := c.Node(1).DB()
		v := probe.Cluster(asker).View()
		q := replica.StreamRequest{To: probe.UID(c.Node(0).DB()), Epoch: v.Number, Bytes: 64 << 10}
		q.Lo, q.Hi = v.Tokens(v.Partition([]byte("key")))
		stream := func() error {
			return probe.Cluster(asker).AskBulk(nil, q.To, q.Epoch, replica.OpStream, q.Append(nil), time.Now().Add(time.Second)).Err
		}
		require.NoError(c.T, stream())

		streamed := make(chan error, 1)
		go func() { streamed <- stream() }()
		time.Sleep(50 * time.Millisecond)
		require.NoError(c.T, step(0, replica.RoundRecord))
		require.ErrorIs(c.T, <-streamed, errs.Overloaded)
	})
}

// TestSimExchangeAcrossHorizon: an owner takes no record that it had asked for before its horizon rose. It may
// have purged the record's tombstone since.
func TestSimExchangeAcrossHorizon(t *testing.T) {
	var slow atomic.Int64
	byHand(t, func(o *kvstore.Options) { sim.DelayTableReads(o, &slow) }, func(c *kvtest.Cluster, step func(int, byte) error) {
		require.NoError(c.T, step(0, replica.RoundMerge))
		asker, other := c.Node(0).DB(), c.Node(1).DB()
		late := replica.KeyRecord{Key: []byte("key"), Record: replica.Record{Dot: sim.LocalRecords(c, 1)["key"].Dot, Value: []byte("late")}}
		late.Dot.Stamp++
		w := store.WriteBatch{Records: []replica.KeyRecord{late}, Epoch: probe.Store(other).Place().Number, Source: replica.Exchanged}
		require.NoError(c.T, probe.Store(other).ApplyWriteAndWait(&w))
		sim.Flush(c, 1)
		slow.Store(int64(100 * time.Millisecond))

		exchanged := make(chan error, 1)
		go func() {
			err, _ := probe.RunAntiEntropyWith(asker, probe.UID(other), "key")
			exchanged <- err
		}()
		time.Sleep(50 * time.Millisecond)
		require.NoError(c.T, step(0, replica.RoundRecord))
		require.ErrorIs(c.T, <-exchanged, errs.Behind)
		require.Equal(c.T, 1, sim.CountNodesWithValue(c, "key", late.Value))
	})
}

// TestSimRebuildPagesKeepTheirSize checks that a busy source sends a rebuilding node pages of the requested size.
func TestSimRebuildPagesKeepTheirSize(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) {
		o.MemoryBytes = 64 << 20
		o.Partitions = 16
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		c.Ready()
		source := c.Node(0).DB()
		for i := range 70 {
			_, err := source.Put(ctx, kvstore.Group("group").Key(fmt.Sprint(i)), make([]byte, 10<<10), kvstore.All)
			require.NoError(c.T, err)
		}
		asker := probe.Cluster(c.Node(1).DB())
		v := asker.View()
		q := replica.StreamRequest{To: probe.UID(source), Epoch: v.Number, Bytes: 600 << 10}
		q.Lo, q.Hi = v.Tokens(v.Partition([]byte(kvstore.Group("group").Key("0"))))
		a := asker.AskBulk(nil, q.To, q.Epoch, replica.OpStream, q.Append(nil), time.Now().Add(time.Second))
		require.NoError(c.T, a.Err)
		require.InEpsilon(c.T, q.Bytes, len(a.Body), 0.05)
	})
}
