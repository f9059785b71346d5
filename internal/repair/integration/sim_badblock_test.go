//go:build system || invariants

package integration_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm"
)

// findInTables returns the position of text in the newest of a node's tables that has it.
func findInTables(c *kvtest.Cluster, node int, text []byte) (table string, offset int64) {
	for _, name := range slices.Backward(slices.Sorted(slices.Values(sim.TableFilePaths(c, node)))) {
		if offset := bytes.Index(sim.ReadFile(c, c.Node(node).Disk(), name), text); offset >= 0 {
			return name, int64(offset)
		}
	}
	c.T.Fatalf("no table contains %q", text)
	return "", 0
}

// forBothBlockFaults runs test with a function that corrupts a block of n1, and with one that makes it unreadable.
func forBothBlockFaults(t *testing.T, test func(c *kvtest.Cluster, breakBlock func(text []byte))) {
	effort.SkipInQuickRun(t)
	for _, isCorrupt := range []bool{true, false} {
		t.Run(fmt.Sprint("corrupt ", isCorrupt), func(t *testing.T) {
			var reads failingReads
			sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
				test(c, func(text []byte) {
					table, offset := findInTables(c, 1, text)
					if isCorrupt {
						require.NoError(t, c.Node(1).Disk().Corrupt(table, offset, 1))
					} else {
						reads.set(1, sectorAt(table, offset))
					}
					_ = probe.Scrub(c.Node(1).DB())
					sim.WaitUntil(c, 2*time.Minute, "the table is set aside", func() bool { return countSetAside(c, 1) > 0 })
					sim.AwaitDataRecovered(c, time.Minute)
				})
			})
		})
	}
}

// TestSimBadBlock checks that a node fetches and recovers only the partitions near a bad block.
func TestSimBadBlock(t *testing.T) {
	forBothBlockFaults(t, func(c *kvtest.Cluster, breakBlock func([]byte)) {
		storeInTables(c, true)
		db := c.Node(1).DB()
		received := db.Metrics().ExchangedReceived
		breakBlock(storedValue(1)[100:132])
		m := db.Metrics()
		require.NotZero(c.T, m.Healed)
		require.Less(c.T, int(m.Healed), db.Ring().Partitions()/32, "the table spans an eighth of them")
		require.Less(c.T, int(m.ExchangedReceived-received), 10)
		require.Equal(c.T, sim.LocalRecords(c, 0), sim.LocalRecords(c, 1))
		requireStoredKeys(c, 1, kvstore.All)
	})
}

// TestSimBadBlockWithTombstone loses the block of a tombstone that the other owners have purged, while an older table
// still has the value.
func TestSimBadBlockWithTombstone(t *testing.T) {
	forBothBlockFaults(t, func(c *kvtest.Cluster, breakBlock func([]byte)) {
		const neighbours = 400
		sim.AwaitMembers(c, 3)
		c.Settle()
		db := c.Node(0).DB()
		_, err := db.Put(ctx, deletedKey, []byte("old"), kvstore.All)
		require.NoError(c.T, err)
		sim.Flush(c, 1)
		withValue, _ := findInTables(c, 1, []byte(deletedKey))
		require.NoError(c.T, db.Delete(ctx, deletedKey, kvstore.All))
		for i := range neighbours {
			_, err := db.Put(ctx, fmt.Sprint("k", i), storedValue(i), kvstore.All)
			require.NoError(c.T, err)
		}
		sim.Flush(c, 0, 1, 2)
		time.Sleep(3 * time.Minute)
		for _, node := range []int{0, 2} {
			require.NoError(c.T, probe.Compact(c.Node(node).DB()))
			token := lsm.Token([]byte(deletedKey))
			for range probe.Store(c.Node(node).DB()).Engine().Scan(token, token) {
				c.T.Fatal("the tombstone is not purged")
			}
		}
		require.Contains(c.T, sim.TableFilePaths(c, 1), withValue)

		breakBlock([]byte(deletedKey))
		require.Contains(c.T, sim.TableFilePaths(c, 1), withValue)
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.All} {
			_, err = c.Node(1).DB().Get(ctx, deletedKey, level)
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
		}
	})
}

// TestSimDamagedFiltersAtOpen includes the table that holds the node's own keys.
func TestSimDamagedFiltersAtOpen(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		storeInTables(c, false)
		c.Stop(1)
		disk := c.Node(1).Disk()
		for _, name := range sim.TableFilePaths(c, 1) {
			// The footer has 40 bytes, and begins with the filter's offset.
			file := sim.ReadFile(c, disk, name)
			require.NoError(t, disk.Corrupt(name, int64(binary.LittleEndian.Uint64(file[len(file)-40:])), 1))
		}
		c.Restart(1)
		c.Settle()
		db := c.Node(1).DB()
		require.NoError(t, probe.Scrub(db))
		require.NotZero(t, countSetAside(c, 1))
		require.Zero(t, db.Metrics().Damages)
		requireStoredKeys(c, 1, kvstore.All)
	})
}

// TestSimOnlyOwnerKeepsDamagedTable uses a cluster with one replica of each key.
func TestSimOnlyOwnerKeepsDamagedTable(t *testing.T) {
	o := &kvtest.Options{Nodes: 1, Configure: func(_ int, o *kvstore.Options) { o.N = 1 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		storeInTables(c, true)
		table, offset := findInTables(c, 0, storedValue(1)[100:132])
		require.NoError(t, c.Node(0).Disk().Corrupt(table, offset, 1))
		for range 2 {
			require.NoError(t, probe.Scrub(c.Node(0).DB()))
			time.Sleep(10 * time.Minute)
			require.Zero(t, countSetAside(c, 0))
			c.Stop(0)
			c.Restart(0)
			c.Settle()
		}
		require.NoError(t, c.Node(0).Disk().Corrupt(table, offset, 1))
		requireStoredKeys(c, 0, kvstore.All)
	})
}

// TestSimOnlyMemberKeepsDamagedTable uses a cluster that should have three replicas, but has one member.
func TestSimOnlyMemberKeepsDamagedTable(t *testing.T) {
	for name, nodes := range map[string]int{"from the start": 1, "after the others have left": 3} {
		t.Run(name, func(t *testing.T) {
			o := &kvtest.Options{Nodes: nodes, Configure: func(_ int, o *kvstore.Options) { o.N = 3 }}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				storeInTables(c, true)
				for i := 1; i < nodes; i++ {
					require.NoError(t, c.Node(i).DB().Leave(ctx))
					c.Retire(i)
				}
				require.NoError(t, probe.Compact(c.Node(0).DB()))
				table, offset := findInTables(c, 0, storedValue(1)[100:132])
				require.NoError(t, c.Node(0).Disk().Corrupt(table, offset, 1))
				for range 2 {
					require.NoError(t, probe.Scrub(c.Node(0).DB()))
					time.Sleep(10 * time.Minute)
					require.Zero(t, countSetAside(c, 0))
					require.Contains(t, sim.Status(c, 0).String(), "the bad blocks of "+table)
					c.Stop(0)
					c.Restart(0)
					c.Settle()
				}
				require.NoError(t, c.Node(0).Disk().Corrupt(table, offset, 1))
				requireStoredKeys(c, 0, kvstore.One)
			})
		})
	}
}
