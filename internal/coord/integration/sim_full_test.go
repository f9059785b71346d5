//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// fillVolume leaves a node too little room for values, and enough for deletes.
func fillVolume(c *kvtest.Cluster, node int) {
	disk, engine := c.Node(node).Disk(), probe.Store(c.Node(node).DB()).Engine()
	for size := int64(4 << 20); !engine.Refuses(); size -= size / 16 {
		disk.SetCapacity(size)
		time.Sleep(11 * time.Second)
	}
}

// overfillVolume is fillVolume that also takes the margin in which a node would store the values that a round brings.
func overfillVolume(c *kvtest.Cluster, node int) {
	fillVolume(c, node)
	disk := c.Node(node).Disk()
	free, err := disk.Free(".")
	require.NoError(c.T, err)
	capacity := disk.Used() + free
	disk.SetCapacity(capacity - capacity/8)
	time.Sleep(11 * time.Second)
}

// putBallast gives each node a table, so that it keeps room for a merge.
func putBallast(c *kvtest.Cluster) {
	noise := make([]byte, 600_000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(noise)
	_, err := c.Node(0).DB().Put(c.T.Context(), "ballast", noise, kvstore.All)
	require.NoError(c.T, err)
	sim.Flush(c, 0, 1, 2)
}

// TestSimWritesOnFullVolumesHaveNoEffect leaves one owner of three with room.
func TestSimWritesOnFullVolumesHaveNoEffect(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Stall: time.Hour}, func(c *kvtest.Cluster) {
		c.Settle()
		putBallast(c)
		ctx, must, value := c.T.Context(), require.New(c.T), []byte("v")
		put := func(db *kvstore.DB, key string, opts ...kvstore.PutOption) error {
			_, err := db.Put(ctx, key, value, opts...)
			return err
		}
		must.NoError(put(c.Node(0).DB(), "taken", kvstore.IfAbsent))
		fillVolume(c, 0)
		fillVolume(c, 1)
		time.Sleep(5 * time.Second)
		var batch kvstore.Batch
		batch.Put("one", value)
		batch.Put("two", value)
		for _, n := range c.Running() {
			db := n.DB()
			for kind, err := range map[string]error{
				"plain":  put(db, "plain"),
				"strong": put(db, "strong", kvstore.IfAbsent),
				"causal": put(db, "causal", kvstore.Replaces(kvstore.Version{})),
				"batch":  db.Apply(ctx, &batch),
			} {
				must.ErrorIs(err, kvstore.ErrNoSpace, "%s at %s", kind, n.ID())
			}
			must.ErrorIs(put(db, "taken", kvstore.IfAbsent), kvstore.ErrConflict)
		}
		must.ErrorContains(put(c.Node(0).DB(), "plain"), "MB of data")
		db := c.Node(2).DB()
		for _, key := range []string{"plain", "strong", "causal", "one", "two"} {
			_, err := db.Get(ctx, key, kvstore.All)
			must.ErrorIs(err, kvstore.ErrNotFound, key)
		}
		must.NoError(put(db, "low", kvstore.One))
		must.NoError(db.Delete(ctx, "taken", kvstore.Strong))

		c.Node(1).Disk().SetCapacity(1 << 30)
		time.Sleep(5 * time.Second)
		must.NoError(put(db, "plain"))
	})
}

// TestSimLoneCopyBehindAClosedTimestamp: a round that cannot end has closed the partitions of two full owners. They hear from each other
// sooner than from the one that has a value, and the read does not fail for that.
func TestSimLoneCopyBehindAClosedTimestamp(t *testing.T) {
	const holder = 2
	distance := func(from, to int) time.Duration {
		if from == holder || to == holder {
			return 20 * time.Millisecond
		}
		return 0
	}
	sim.Run(t, 1, &kvtest.Options{Stall: time.Hour, Distance: distance}, func(c *kvtest.Cluster) {
		c.Settle()
		putBallast(c)
		fillVolume(c, 0)
		fillVolume(c, 1)
		ctx, db := c.T.Context(), c.Node(holder).DB()
		for i := range 10 { // A full volume takes none of these, even for a round.
			_, err := db.Put(ctx, fmt.Sprint("lone", i), make([]byte, 1<<20), kvstore.One)
			require.NoError(c.T, err)
		}
		time.Sleep(2 * time.Minute)
		for i := range 10 {
			if _, err := db.Get(ctx, fmt.Sprint("lone", i)); err != nil {
				require.ErrorIs(c.T, err, kvstore.ErrNotFound)
			}
		}
		require.Positive(c.T, c.Node(0).DB().Metrics().Rereads+c.Node(1).DB().Metrics().Rereads)
	})
}

// TestSimReadsAtAFullOwnerWriteNothingBack: what a full owner has missed is read from the two others. A read repair
// could wait for a sync at one of them, at every read.
func TestSimReadsAtAFullOwnerWriteNothingBack(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Stall: time.Hour}, func(c *kvtest.Cluster) {
		c.Settle()
		putBallast(c)
		overfillVolume(c, 0)
		ctx, full, value := c.T.Context(), c.Node(0).DB(), make([]byte, 500_000)
		_, err := c.Node(1).DB().Put(ctx, "missed", value)
		require.NoError(c.T, err)
		time.Sleep(time.Minute)
		require.Equal(c.T, 2, sim.CountNodesWithValue(c, "missed", value))

		it, err := full.Get(ctx, "missed")
		require.NoError(c.T, err)
		require.Equal(c.T, value, it.Value)
		require.Zero(c.T, full.Metrics().WriteBacks)
	})
}

// TestSimReadsOnFullVolumes fills three volumes one after the other, so that each holds other writes.
func TestSimReadsOnFullVolumes(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Stall: time.Hour}, func(c *kvtest.Cluster) {
		c.Settle()
		ctx, db, must := c.T.Context(), c.Node(2).DB(), require.New(c.T)
		putBallast(c)
		keys := []string{"get", "many", "many too", "strong", "all", "owner down"}
		putAll := func(level kvstore.Consistency, value string, keys ...string) {
			for _, key := range keys {
				_, err := db.Put(ctx, key, []byte(value), level)
				must.NoError(err)
			}
		}
		putAll(kvstore.All, "first", keys...)
		overfillVolume(c, 0)
		putAll(kvstore.Quorum, "acknowledged", append(keys, "not overwritten")...)
		overfillVolume(c, 1)
		putAll(kvstore.One, "at one owner", append(keys, "new")...)
		fillVolume(c, 2)

		reads := func(key, want string, opts ...kvstore.GetOption) {
			c.T.Helper()
			for _, n := range c.Running() {
				it, err := n.DB().Get(ctx, key, opts...)
				must.NoError(err, "%s at %s", key, n.ID())
				must.Equal(want, string(it.Value), "%s at %s", key, n.ID())
			}
		}
		reads("get", "acknowledged")
		reads("not overwritten", "acknowledged")
		for _, n := range c.Running() {
			_, err := n.DB().Get(ctx, "new")
			must.ErrorIs(err, kvstore.ErrNotFound)
			items, err := n.DB().GetMany(ctx, []string{"many", "many too"})
			must.NoError(err)
			must.Equal("acknowledged acknowledged", fmt.Sprintf("%s %s", items[0].Value, items[1].Value))
			for _, err := range n.DB().Scan(ctx) {
				must.NoError(err)
			}
			must.Zero(probe.PaxosNoOpCount(n.DB()), "these reads take no room")
		}
		it, err := db.Get(ctx, "strong", kvstore.Strong)
		must.NoError(err)
		reads("strong", string(it.Value))
		reads("all", "at one owner", kvstore.All)
		reads("all", "at one owner")

		c.Stop(1)
		time.Sleep(20 * time.Second)
		reads("owner down", "at one owner")
		must.NoError(db.Delete(ctx, "get"))
	})
}

// TestSimReadsLeaveRoomForDeletes reads far more than a full owner has room for, while only one other owner has it.
func TestSimReadsLeaveRoomForDeletes(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Stall: time.Hour}, func(c *kvtest.Cluster) {
		c.Settle()
		putBallast(c)
		fillVolume(c, 0)
		ctx, db, must := c.T.Context(), c.Node(2).DB(), require.New(c.T)
		const keys = 400
		random, value := rand.NewChaCha8([32]byte{}), make([]byte, 10_000)
		for i := range keys {
			_, _ = random.Read(value)
			_, err := db.Put(ctx, fmt.Sprint(i), value)
			must.NoError(err)
		}
		c.Stop(1)
		time.Sleep(20 * time.Second)
		for i := range keys {
			if _, err := db.Get(ctx, fmt.Sprint(i)); err != nil {
				must.ErrorIs(err, kvstore.ErrNoSpace)
			}
		}
		for i := range keys {
			must.NoError(db.Delete(ctx, fmt.Sprint(i)))
		}
	})
}
