//go:build system || invariants

package integration_test

import (
	"bytes"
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
	"example.com/kvstore/lsm/vfs"
)

// A sector is a position in a table that cannot be read.
type sector struct {
	table string
	off   int64
}

// sectorWith returns the position of some bytes in the first of the tables that contains them.
func sectorWith(c *kvtest.Cluster, node int, tables []string, content []byte) sector {
	c.T.Helper()
	for _, name := range tables {
		if off := bytes.Index(sim.ReadFile(c, c.Node(node).Disk(), name), content); off >= 0 {
			return sector{name, int64(off)}
		}
	}
	c.T.Fatal("no table has the content")
	return sector{}
}

func sectorWithValue(c *kvtest.Cluster, node, i int) sector {
	return sectorWith(c, node, sim.TableFilePaths(c, node), storedValue(i)[100:132])
}

func (f *failingReads) failSectors(node int, sectors ...sector) {
	f.set(node, func(op vfs.Op) bool {
		return slices.ContainsFunc(sectors, func(s sector) bool { return op.Name == s.table && op.Off <= s.off && s.off < op.Off+op.Len })
	})
}

// storeLastCopies writes keys that n0 misses, and then destroys the disk of n2. Only n1 has them afterwards.
func storeLastCopies(c *kvtest.Cluster) {
	sim.AwaitMembers(c, 3)
	c.Settle()
	c.Stop(0)
	for i := range storedKeys {
		_, err := c.Node(2).DB().Put(ctx, fmt.Sprint("k", i), storedValue(i))
		require.NoError(c.T, err)
	}
	sim.Flush(c, 1)
	c.Crash(2)
	c.LoseDisk(2)
}

// countLostKeys counts the keys of storeLastCopies that no longer exist. All others must be intact.
func countLostKeys(c *kvtest.Cluster) (lost int) {
	c.T.Helper()
	for i := range storedKeys {
		it, err := c.Node(0).DB().Get(ctx, fmt.Sprint("k", i), kvstore.All)
		if err != nil {
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
			lost++
			continue
		}
		require.Equal(c.T, storedValue(i), it.Value)
	}
	return lost
}

// TestSimBadSectorDuringRebuild checks that a rebuild finishes although another owner has bad sectors, and that the
// last copies in the readable blocks survive.
func TestSimBadSectorDuringRebuild(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keysPerBlock = 3
	for _, sectors := range []int{1, 4} {
		t.Run(fmt.Sprint(sectors, " sectors"), func(t *testing.T) {
			var reads failingReads
			sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
				storeLastCopies(c)
				var bad []sector
				for i := range sectors {
					bad = append(bad, sectorWithValue(c, 1, i))
				}
				reads.failSectors(1, bad...)
				c.Restart(0)
				c.Restart(2)
				time.Sleep(time.Minute)
				sim.AwaitDataRecovered(c, 30*time.Minute)
				lost := countLostKeys(c)
				require.GreaterOrEqual(t, lost, sectors)
				require.LessOrEqual(t, lost, keysPerBlock*sectors)
				for _, s := range bad {
					_, err := c.Node(1).Disk().Stat(s.table + ".damaged")
					require.NoError(t, err)
				}
				reads.end()
				c.Stop(1)
				c.Restart(1)
				c.Settle()
				require.Equal(t, lost, countLostKeys(c))
			})
		})
	}
}

// TestSimOutageDuringRebuild checks that last copies outlast an outage of the volume, and a sector that fails briefly.
func TestSimOutageDuringRebuild(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, wholeVolume := range []bool{false, true} {
		t.Run(fmt.Sprint("whole volume ", wholeVolume), func(t *testing.T) {
			var reads failingReads
			sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
				storeLastCopies(c)
				outage := 4 * time.Minute
				reads.failSectors(1, sectorWithValue(c, 1, 1))
				if wholeVolume {
					outage = 20 * time.Minute
					reads.set(1, func(vfs.Op) bool { return true })
				}
				c.Restart(0)
				c.Restart(2)
				time.Sleep(outage)
				require.NotZero(t, countUnreadable(c, 1))
				reads.end()
				sim.AwaitDataRecovered(c, 5*time.Minute)
				require.Zero(t, countSetAside(c, 1))
				require.Zero(t, countLostKeys(c))
			})
		})
	}
}

// TestSimBadSectorHidesNoDelete loses a block with a tombstone and a strong write, whose keys have older values in
// another table.
func TestSimBadSectorHidesNoDelete(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, purged := range []bool{false, true} {
		t.Run(fmt.Sprint("purged ", purged), func(t *testing.T) {
			var reads failingReads
			sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				db := c.Node(0).DB()
				const deleted = "the key that is deleted"
				_, err := db.Put(ctx, deleted, storedValue(1), kvstore.All)
				require.NoError(t, err)
				old, err := db.Put(ctx, "strong", storedValue(2), kvstore.All)
				require.NoError(t, err)
				sim.Flush(c, 1)
				older := sim.TableFilePaths(c, 1)
				require.NoError(t, db.Delete(ctx, deleted, kvstore.All))
				if purged {
					sim.WaitUntil(c, time.Minute, "n0 purges the tombstone", func() bool {
						require.NoError(t, probe.Compact(db))
						_, found := sim.LocalRecords(c, 0)[deleted]
						return !found
					})
				}
				c.Crash(2)
				_, err = db.Put(ctx, "strong", storedValue(3), kvstore.IfUnchanged(old))
				require.NoError(t, err)
				// These writes share the tombstone's table, so that the horizon does not cover it.
				for i := 10; i < storedKeys; i++ {
					_, err = db.Put(ctx, fmt.Sprint("k", i), storedValue(i))
					require.NoError(t, err)
				}
				sim.Flush(c, 1)
				newer := slices.DeleteFunc(sim.TableFilePaths(c, 1), func(name string) bool { return slices.Contains(older, name) })
				tombstone := sectorWith(c, 1, newer, []byte(deleted))
				reads.failSectors(1, tombstone, sectorWithValue(c, 1, 3))
				sim.RestartWithEmptyDisk(c, 2)
				meetReadErrors(c, 1)
				time.Sleep(time.Minute)
				sim.AwaitDataRecovered(c, 30*time.Minute)
				sim.WaitUntil(c, 10*time.Minute, "the tables are replaced", func() bool { return countUnreadable(c, 1) == 0 })
				sim.AwaitDataRecovered(c, time.Minute)
				_, err = c.Node(1).Disk().Stat(tombstone.table + ".damaged")
				require.NoError(t, err)
				require.Zero(t, sim.CountNodesWithValue(c, deleted, storedValue(1)))

				c.Stop(0)
				db = c.Node(1).DB()
				_, err = db.Get(ctx, deleted)
				require.ErrorIs(t, err, kvstore.ErrNotFound)
				it, err := db.Get(ctx, "strong")
				require.NoError(t, err)
				require.Equal(t, storedValue(3), it.Value)
				_, err = db.Put(ctx, "strong", storedValue(4), kvstore.IfUnchanged(old))
				require.ErrorIs(t, err, kvstore.ErrConflict)
			})
		})
	}
}
