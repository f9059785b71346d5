//go:build system || invariants

package integration_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// longOutage exceeds every delay before a table is replaced.
const longOutage = 7 * time.Minute

func (f *failingReads) sloppyOptions(nodes int) *kvtest.Options {
	o := f.options(nodes, false)
	configure := o.Configure
	o.Configure = func(node int, o *kvstore.Options) {
		configure(node, o)
		o.SloppyQuorum = true
	}
	return o
}

// failNextTables flushes a node's memtable, and fails all reads of the resulting tables.
func (f *failingReads) failNextTables(c *kvtest.Cluster, node int) (names []string) {
	time.Sleep(time.Second) // Hints are stored after the write has returned.
	older := sim.TableFilePaths(c, node)
	sim.Flush(c, node)
	names = slices.DeleteFunc(sim.TableFilePaths(c, node), func(name string) bool { return slices.Contains(older, name) })
	f.set(node, func(op vfs.Op) bool { return slices.Contains(names, op.Name) })
	meetReadErrors(c, node)
	return names
}

func cutOff(c *kvtest.Cluster, nodes ...int) {
	sim.AwaitMembers(c, len(c.Nodes()))
	c.Settle()
	c.Partition(nodes)
	time.Sleep(20 * time.Second)
}

// TestSimLastCopyOutlastsOutage: the owners that are asked for a table's data have never seen a write that it holds.
func TestSimLastCopyOutlastsOutage(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, test := range []struct {
		name     string
		nodes    int
		holders  []int
		opts     []kvstore.PutOption
		restarts bool
	}{
		{"sloppy-quorum hints", 5, []int{3, 4}, []kvstore.PutOption{kvstore.Sloppy}, false},
		{"a write at One", 3, []int{0}, []kvstore.PutOption{kvstore.One}, false},
		{"a write at One, before a restart", 3, []int{0}, []kvstore.PutOption{kvstore.One}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			var reads failingReads
			sim.Run(t, 1, reads.sloppyOptions(test.nodes), func(c *kvtest.Cluster) {
				cutOff(c, test.holders...)
				db := c.Node(test.holders[0]).DB()
				key := sim.KeyOwnedBy(db, "n0", "n1", "n2")
				_, err := db.Put(ctx, key, storedValue(1), test.opts...)
				require.NoError(c.T, err)
				for _, node := range test.holders {
					if test.restarts {
						time.Sleep(time.Second)
						c.Stop(node)
						c.Restart(node)
					}
					reads.failNextTables(c, node)
				}
				c.Heal()
				time.Sleep(longOutage)
				reads.end()
				time.Sleep(time.Minute)
				it, err := c.Node(1).DB().Get(ctx, key)
				require.NoError(c.T, err)
				require.Equal(c.T, storedValue(1), it.Value)
				for node := range c.Nodes() {
					require.Zero(c.T, countSetAside(c, node))
				}
			})
		})
	}
}

// TestSimOrdinaryHintsKeepNoTable: a majority has each write, although both other owners have missed some.
func TestSimOrdinaryHintsKeepNoTable(t *testing.T) {
	effort.SkipInQuickRun(t)
	var reads failingReads
	sim.Run(t, 1, reads.sloppyOptions(3), func(c *kvtest.Cluster) {
		cutOff(c, 1)
		sim.PutTestValue(c, 0, "a", 1)
		reads.failNextTables(c, 0)
		c.Heal()
		time.Sleep(10 * time.Second)
		c.Partition([]int{2})
		sim.PutTestValue(c, 0, "b", 2)
		time.Sleep(10 * time.Second)
		c.Heal()
		sim.WaitUntil(c, 2*longOutage, "the tables are replaced", func() bool { return countUnreadable(c, 0) == 0 })
		sim.AwaitDataRecovered(c, time.Minute)
		sim.RequireTestValue(c, 0, "a", 1, kvstore.All)
		sim.RequireTestValue(c, 0, "b", 2, kvstore.All)
	})
}

// TestSimOperatorGivesUpLastCopy follows the manual for a disk that does not recover.
func TestSimOperatorGivesUpLastCopy(t *testing.T) {
	effort.SkipInQuickRun(t)
	var reads failingReads
	sim.Run(t, 1, reads.sloppyOptions(3), func(c *kvtest.Cluster) {
		c.Settle()
		sim.PutTestValue(c, 0, "replicated", 1)
		cutOff(c, 0)
		_, err := c.Node(0).DB().Put(ctx, "only here", storedValue(1), kvstore.One)
		require.NoError(c.T, err)
		tables := reads.failNextTables(c, 0)
		c.Heal()
		time.Sleep(longOutage)
		require.Zero(c.T, countSetAside(c, 0))

		c.Stop(0)
		for _, name := range tables {
			require.NoError(c.T, c.Node(0).Disk().Rename(name, name+".damaged"))
		}
		c.Restart(0)
		c.Settle()
		sim.AwaitDataRecovered(c, time.Minute)
		sim.RequireTestValue(c, 0, "replicated", 1, kvstore.All)
	})
}

// TestSimOwnStateOutlastsSharedOutage: a table without replicated data needs no supplier, but stays with the others.
func TestSimOwnStateOutlastsSharedOutage(t *testing.T) {
	effort.SkipInQuickRun(t)
	var reads failingReads
	sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
		storeInTables(c, true)
		for node := range c.Nodes() {
			require.NoError(c.T, c.Node(node).DB().Health(ctx)) // The probe writes a system key.
			sim.Flush(c, node)
			reads.set(node, func(vfs.Op) bool { return true })
			meetReadErrors(c, node)
		}
		time.Sleep(longOutage)
		for node := range c.Nodes() {
			require.Zero(c.T, countSetAside(c, node))
		}
		reads.end()
	})
}
