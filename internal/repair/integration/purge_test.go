//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
)

// TestRoundRepeated: a driver that did not hear that a horizon was recorded asks
// again, and is told.
func TestRoundRepeated(t *testing.T) {
	db := launch.Open(t, "", nil)
	launch.AwaitReady(t, db)
	require.Equal(t, make([]replica.Status, 4), probe.RunSingleNodeTombstoneGCRound(db))
}

// TestForgottenMeanwhile: a causal write whose coordinator has read the key, and
// which meets the log when a delete of that was forgotten, does not bring it back.
func TestForgottenMeanwhile(t *testing.T) {
	require.Equal(t, []string{"new"}, forgottenMeanwhile(t))
}

// forgottenMeanwhile gives the values that there are in the end.
func forgottenMeanwhile(t *testing.T) []string {
	var db *kvstore.DB
	var ahead atomic.Int64
	var armed atomic.Bool
	var failed error
	clock := func() time.Time { // asked for the write's stamp, after the read
		if armed.CompareAndSwap(true, false) {
			failed = probe.DeleteAndPurge(db, "k")
		}
		return time.Now().Add(time.Duration(ahead.Load()))
	}
	db = launch.Open(t, "", &kvstore.Options{Conflicts: kvstore.KeepSiblings, Clock: clock})
	launch.AwaitReady(t, db)
	_, err := db.Put(ctx, "k", []byte("old"))
	require.NoError(t, err)
	ahead.Store(int64(time.Minute))
	armed.Store(true)
	_, err = db.Put(ctx, "k", []byte("new"))
	require.NoError(t, err)
	require.NoError(t, failed)
	require.False(t, armed.Load())
	it, err := db.Get(ctx, "k")
	require.NoError(t, err)
	return sim.SiblingValues(it)
}

// TestForgottenBase: a change of a set, for which a set was read that was deleted and
// forgotten before the change is made, does not bring back what was in it.
func TestForgottenBase(t *testing.T) {
	require.Equal(t, []string{"new"}, forgottenBase(t))
}

// forgottenBase gives the elements that there are in the end.
func forgottenBase(t *testing.T) []string {
	var ahead atomic.Int64
	db := launch.Open(t, "", &kvstore.Options{Clock: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }})
	launch.AwaitReady(t, db)
	require.NoError(t, db.Set("k").Add(ctx, "old"))
	ahead.Store(int64(time.Minute))
	require.NoError(t, probe.AddToSetDuringPurge(db, "k", "new"))
	elements, err := db.Set("k").Elements(ctx)
	require.NoError(t, err)
	return elements
}

// tableBytes is what the tables of all nodes have, and logFiles how many segments the
// log of the one has that has most.
func tableBytes(c *kvtest.Cluster) (tables uint64, segments int) {
	for _, n := range c.Nodes() {
		m := n.DB().Metrics().Engine
		tables += m.TableBytes
		segments = max(segments, m.Segments+m.IdleSegments)
	}
	return tables, segments
}

// TestSimPutsAndDeletes: when many keys were put, and all deleted again, next to nothing
// of them is on the disks within two rounds and the compaction that the second one
// triggers, and the log keeps to the segments that it may have. KVTEST_SIZE=torture does
// it with a million keys.
func TestSimPutsAndDeletes(t *testing.T) {
	effort.SkipInQuickRun(t)
	keys := 50_000
	if effort.IsTortureRun() {
		keys = 1_000_000
	}
	o := &kvtest.Options{Nodes: 3, Stall: 2 * time.Minute}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		draw := rand.NewChaCha8([32]byte{}) // nothing that compresses
		peak, most := uint64(0), 0
		look := func() (tables uint64) {
			tables, segments := tableBytes(c)
			peak, most = max(peak, tables), max(most, segments)
			return tables
		}
		for _, remove := range []bool{false, true} {
			var b kvstore.Batch
			for i := range keys {
				if key := fmt.Sprint("key-", i); remove {
					b.Delete(key)
				} else {
					value := make([]byte, 100)
					_, _ = draw.Read(value)
					b.Put(key, value)
				}
				if b.Len() == 1000 || i == keys-1 {
					require.NoError(c.T, c.Node(i/1000%3).DB().Apply(ctx, &b))
					b.Reset()
					look()
				}
			}
		}
		done := c.Now()
		rounds := c.Node(0).DB().Metrics().Rounds
		for look() > peak/100 && c.Now()-done < sim.TwoRounds {
			time.Sleep(time.Second)
		}
		c.T.Logf("%d keys: %d bytes of tables, at their peak %d, %v and %d rounds after the last delete; at most %d segments of a log",
			keys, look(), peak, c.Now()-done, c.Node(0).DB().Metrics().Rounds-rounds, most)
		require.LessOrEqual(c.T, look(), peak/100)
		require.LessOrEqual(c.T, most, 5)
	})
}
