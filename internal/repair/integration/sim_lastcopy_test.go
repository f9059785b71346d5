//go:build system || invariants

package integration_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

const deletedKey = "the key that is deleted"

// storeLastCopies deletes a key and writes others while n0 is down, and then destroys the disk of n2. Only the tables of
// n1 have those changes afterwards. It returns the position of the tombstone in them.
func storeLastCopies(c *kvtest.Cluster) (table string, tombstone int64) {
	sim.AwaitMembers(c, 3)
	c.Settle()
	db := c.Node(2).DB()
	_, err := db.Put(ctx, deletedKey, []byte("old"), kvstore.All)
	require.NoError(c.T, err)
	c.Stop(0)
	require.NoError(c.T, db.Delete(ctx, deletedKey))
	for i := range storedKeys {
		_, err := db.Put(ctx, fmt.Sprint("k", i), storedValue(i))
		require.NoError(c.T, err)
	}
	sim.Flush(c, 1)
	c.Crash(2)
	c.LoseDisk(2)
	for _, name := range sim.TableFilePaths(c, 1) {
		if offset := bytes.Index(sim.ReadFile(c, c.Node(1).Disk(), name), []byte(deletedKey)); offset >= 0 {
			return name, int64(offset)
		}
	}
	c.T.Fatal("no table contains the tombstone")
	return "", 0
}

func sectorAt(table string, offset int64) func(vfs.Op) bool {
	return func(op vfs.Op) bool { return op.Name == table && op.Off <= offset && offset < op.Off+op.Len }
}

// TestSimReadErrorsDuringRebuild checks that the last copies of writes and of a delete outlast long read errors.
func TestSimReadErrorsDuringRebuild(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, wholeVolume := range []bool{false, true} {
		t.Run(fmt.Sprint("whole volume ", wholeVolume), func(t *testing.T) {
			var reads failingReads
			sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
				reads.set(1, sectorAt(storeLastCopies(c)))
				if wholeVolume {
					reads.set(1, func(vfs.Op) bool { return true })
				}
				c.Restart(0)
				c.Restart(2)
				time.Sleep(20 * time.Minute)
				require.NotZero(t, countUnreadable(c, 1))
				reads.end()
				sim.AwaitDataRecovered(c, 10*time.Minute)
				require.Zero(t, countSetAside(c, 1))

				db := c.Node(0).DB()
				_, err := db.Get(ctx, deletedKey, kvstore.All)
				require.ErrorIs(t, err, kvstore.ErrNotFound)
				for i := range storedKeys {
					it, err := db.Get(ctx, fmt.Sprint("k", i), kvstore.All)
					require.NoError(t, err)
					require.Equal(t, storedValue(i), it.Value)
				}
			})
		})
	}
}

// TestSimBadSectorDuringRebuild follows the advice of the status for a sector that never recovers.
func TestSimBadSectorDuringRebuild(t *testing.T) {
	effort.SkipInQuickRun(t)
	var reads failingReads
	sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
		table, tombstone := storeLastCopies(c)
		reads.set(1, sectorAt(table, tombstone))
		c.Restart(0)
		c.Restart(2)
		time.Sleep(10 * time.Minute)
		require.Contains(t, sim.Status(c, 0).String(), "add .damaged to the name of "+table)

		c.Stop(1)
		require.NoError(t, c.Node(1).Disk().Rename(table, table+".damaged"))
		c.Restart(1)
		sim.AwaitDataRecovered(c, 10*time.Minute)
		c.Settle()
		for _, n := range c.Nodes() {
			require.NoError(t, n.DB().Health(ctx))
		}
	})
}
