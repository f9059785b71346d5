//go:build system || invariants

package integration_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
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

const storedKeys = 200

// failingReads fails the table reads that each node's filter selects.
type failingReads struct{ filters sync.Map }

func (f *failingReads) set(node int, fails func(vfs.Op) bool) { f.filters.Store(node, fails) }
func (f *failingReads) end()                                  { f.filters.Clear() }

func (f *failingReads) options(nodes int, cold bool) *kvtest.Options {
	return &kvtest.Options{Nodes: nodes, Stall: 2 * time.Minute, Configure: func(node int, o *kvstore.Options) {
		if cold {
			o.ColdDir = "/cold"
			o.ColdAfter = time.Second
		}
		o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
			fails, ok := f.filters.Load(node)
			if ok && op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") && fails.(func(vfs.Op) bool)(op) {
				return syscall.EIO
			}
			return nil
		})
	}}
}

// badSectorIn fails the reads that touch one byte in the first block of a table.
func badSectorIn(name string) func(vfs.Op) bool {
	return func(op vfs.Op) bool { return op.Name == name && op.Off <= 100 && 100 < op.Off+op.Len }
}

func storedValue(i int) []byte {
	value := make([]byte, 2000)
	rand.NewChaCha8([32]byte{byte(i)}).Read(value)
	return value
}

// storeInTables writes storedKeys keys, and deletes every tenth in a later table. With compact set, it merges the tables
// into the bottom level, from which they may move to a cold directory.
func storeInTables(c *kvtest.Cluster, compact bool) {
	sim.AwaitMembers(c, len(c.Nodes()))
	c.Settle()
	db := c.Node(0).DB()
	flush := func() {
		for i := range c.Nodes() {
			sim.Flush(c, i)
		}
	}
	for i := range storedKeys {
		_, err := db.Put(ctx, fmt.Sprint("k", i), storedValue(i), kvstore.All)
		require.NoError(c.T, err)
	}
	flush()
	for i := 0; i < storedKeys; i += 10 {
		require.NoError(c.T, db.Delete(ctx, fmt.Sprint("k", i), kvstore.All))
	}
	flush()
	if compact {
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		time.Sleep(70 * time.Second)
	}
}

func requireStoredKeys(c *kvtest.Cluster, node int, level kvstore.Consistency) {
	c.T.Helper()
	for i := range storedKeys {
		it, err := c.Node(node).DB().Get(ctx, fmt.Sprint("k", i), level)
		if i%10 == 0 {
			require.ErrorIs(c.T, err, kvstore.ErrNotFound)
			continue
		}
		require.NoError(c.T, err)
		require.Equal(c.T, storedValue(i), it.Value)
	}
}

func requireScansAndUpdates(c *kvtest.Cluster) {
	c.T.Helper()
	for _, n := range c.Nodes() {
		keys := 0
		for _, err := range n.DB().Scan(ctx) {
			require.NoError(c.T, err)
			keys++
		}
		require.Equal(c.T, storedKeys-storedKeys/10, keys)
		for i := 1; i < 10; i++ {
			_, err := n.DB().Update(ctx, fmt.Sprint("k", 10*n.Index+i), func(it kvstore.Item) ([]byte, error) { return it.Value, nil })
			require.NoError(c.T, err)
		}
	}
}

// meetReadErrors has a node read all of its tables.
func meetReadErrors(c *kvtest.Cluster, node int) {
	c.T.Helper()
	_ = probe.Scrub(c.Node(node).DB())
	require.NotZero(c.T, countUnreadable(c, node))
}

func countUnreadable(c *kvtest.Cluster, node int) int {
	return len(probe.Store(c.Node(node).DB()).Disk.Report().Unreadable)
}

func countSetAside(c *kvtest.Cluster, node int) int {
	return int(probe.Store(c.Node(node).DB()).Engine().Metrics().SetAside)
}

// TestSimVolumeAway: an outage of a volume leaves no damage. Without a replica that can be read, that holds however long
// it lasts.
func TestSimVolumeAway(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, outage := range []struct {
		name  string
		nodes int
		at    []int
		lasts time.Duration
	}{
		{"one of three", 3, []int{1}, time.Minute},
		{"all three", 3, []int{0, 1, 2}, 6 * time.Minute},
		{"a single node", 1, []int{0}, 6 * time.Minute},
	} {
		for _, cold := range []bool{false, true} {
			t.Run(fmt.Sprint(outage.name, ", cold ", cold), func(t *testing.T) {
				var reads failingReads
				sim.Run(t, 1, reads.options(outage.nodes, cold), func(c *kvtest.Cluster) {
					storeInTables(c, cold)
					for _, node := range outage.at {
						reads.set(node, func(op vfs.Op) bool { return strings.HasPrefix(op.Name, "/cold") == cold })
						meetReadErrors(c, node)
					}
					if len(outage.at) < outage.nodes {
						requireStoredKeys(c, outage.at[0], kvstore.Quorum)
						requireScansAndUpdates(c)
					}
					time.Sleep(outage.lasts)
					reads.end()
					requireStoredKeys(c, 0, kvstore.All)
					time.Sleep(time.Minute)
					for node := range c.Nodes() {
						require.Zero(c.T, countUnreadable(c, node))
						require.Zero(c.T, countSetAside(c, node))
						require.NoError(c.T, c.Node(node).DB().Health(ctx))
					}
				})
			})
		}
	}
}

// TestSimBadSector: a table that stays unreadable is replaced from the other owners, also if two of them have one in the
// same range, or a whole volume is dead.
func TestSimBadSector(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, fault := range []struct {
		name       string
		at         []int
		deadVolume bool
		within     time.Duration
	}{
		{"one node", []int{1}, false, 90 * time.Second},
		{"two nodes", []int{1, 2}, false, 3 * time.Minute},
		{"a dead cold volume", []int{1}, true, 7 * time.Minute},
	} {
		t.Run(fault.name, func(t *testing.T) {
			var reads failingReads
			sim.Run(t, 1, reads.options(3, fault.deadVolume), func(c *kvtest.Cluster) {
				storeInTables(c, true)
				for _, node := range fault.at {
					if fault.deadVolume {
						reads.set(node, func(op vfs.Op) bool { return strings.HasPrefix(op.Name, "/cold") })
					} else {
						reads.set(node, badSectorIn(tableWithValue(c, node, storedValue(1))))
					}
					meetReadErrors(c, node)
				}
				sim.WaitUntil(c, fault.within, "the tables are replaced", func() bool {
					return !slices.ContainsFunc(fault.at, func(node int) bool { return countUnreadable(c, node) > 0 })
				})
				sim.AwaitDataRecovered(c, time.Minute)
				for _, node := range fault.at {
					require.NotZero(c.T, countSetAside(c, node))
					require.Zero(c.T, c.Node(node).DB().Metrics().Missing)
				}
				requireStoredKeys(c, 0, kvstore.All)
			})
		})
	}
}

// tableWithValue returns the name of a node's table that holds an incompressible value.
func tableWithValue(c *kvtest.Cluster, node int, value []byte) string {
	names := sim.TableFilePaths(c, node)
	i := slices.IndexFunc(names, func(name string) bool {
		return bytes.Contains(sim.ReadFile(c, c.Node(node).Disk(), name), value[100:132])
	})
	require.GreaterOrEqual(c.T, i, 0)
	return names[i]
}

// TestSimDataArrivesBeforeTableGoes: a table is kept while an owner that may have the only other copy of its writes is
// down. When it finally goes, the node has those writes already.
func TestSimDataArrivesBeforeTableGoes(t *testing.T) {
	effort.SkipInQuickRun(t)
	var reads failingReads
	sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
		storeInTables(c, false)
		c.Stop(2)
		bad := tableWithValue(c, 1, storedValue(1))
		reads.set(1, badSectorIn(bad))
		meetReadErrors(c, 1)
		time.Sleep(6 * time.Minute)
		require.Zero(c.T, countSetAside(c, 1))

		c.Restart(2)
		sim.WaitUntil(c, 3*time.Minute, "the table is set aside", func() bool { return countSetAside(c, 1) > 0 })
		c.Partition([]int{1})
		require.NotZero(c.T, sim.CountIncompletePartitions(c), "the recovery has not run")
		values := 0
		for rec, err := range probe.Store(c.Node(1).DB()).Engine().Salvage(0, 1<<64-1) {
			require.NoError(c.T, err)
			if len(rec.Value) == len(storedValue(0)) {
				values++
			}
		}
		require.Equal(c.T, storedKeys-storedKeys/10, values)
		c.Heal()
		sim.AwaitDataRecovered(c, time.Minute)
		requireStoredKeys(c, 1, kvstore.All)
	})
}

// TestSimFlakyVolume: while reads fail now and then at all owners, they do not all give up the same range.
func TestSimFlakyVolume(t *testing.T) {
	effort.SkipInQuickRun(t)
	var reads failingReads
	sim.Run(t, 1, reads.options(3, false), func(c *kvtest.Cluster) {
		storeInTables(c, true)
		for node := range c.Nodes() {
			// Only a verification reads the file's header, so that every reread fails and every scan succeeds.
			name := tableWithValue(c, node, storedValue(1))
			reads.set(node, func(op vfs.Op) bool { return op.Name == name && op.Off == 0 })
			meetReadErrors(c, node)
		}
		time.Sleep(3 * time.Minute)
		for node := range c.Nodes() {
			require.Zero(c.T, countSetAside(c, node))
		}
		reads.end()
		requireStoredKeys(c, 0, kvstore.All)
	})
}
