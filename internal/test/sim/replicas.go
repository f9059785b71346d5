package sim

import (
	"bytes"
	"fmt"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

// LocalRecords returns a node's local records by key.
func LocalRecords(c *kvtest.Cluster, node int) map[string]clustercheck.StoredRecord {
	c.T.Helper()
	all, err := probe.LocalRecords(c.Node(node).DB())
	require.NoError(c.T, err)
	return all
}

// CollectNodeContents returns the local records and the number of pending hints of each running node.
func CollectNodeContents(c *kvtest.Cluster) (all []clustercheck.NodeContents) {
	c.T.Helper()
	for _, n := range c.Running() {
		r := clustercheck.NodeContents{Node: n.ID(), Held: LocalRecords(c, n.Index)}
		for _, m := range Status(c, n.Index).Members {
			r.Hints += m.Kept.Hints
			r.Marks += m.Kept.Partitions
		}
		all = append(all, r)
	}
	return all
}

// ConvergenceViolations runs the convergence checker on the running nodes and returns the violations.
func ConvergenceViolations(c *kvtest.Cluster, after clustercheck.RepairStage) []check.Violation {
	c.T.Helper()
	return clustercheck.ConvergenceViolations(CollectNodeContents(c), OwnerIDsFunc(c), after)
}

// RequireSameRecords asserts that nodes a and b store identical records.
func RequireSameRecords(c *kvtest.Cluster, a, b int) {
	c.T.Helper()
	left, err := probe.HashLocalRecords(c.Node(a).DB())
	require.NoError(c.T, err)
	right, err := probe.HashLocalRecords(c.Node(b).DB())
	require.NoError(c.T, err)
	require.Equal(c.T, left, right)
}

// CountStaleKeys reads each key in ids from the node at consistency level One, and counts those that lack the
// expected value. ids maps each key to the ID of its test value, as passed to PutTestValue.
func CountStaleKeys(c *kvtest.Cluster, node int, ids map[string]int) (n int) {
	for key, id := range ids {
		it, err := c.Node(node).DB().Get(ctx, key, kvstore.One)
		if err != nil || string(it.Value) != string(check.NewTestValue(key, id, 80)) {
			n++
		}
	}
	return n
}

// CountLiveKeys returns how many of the keys key0, key1, ... have a local record on the node that is not a tombstone.
func CountLiveKeys(c *kvtest.Cluster, node, keys int) (n int) {
	c.T.Helper()
	for i := range keys {
		own, err := probe.Store(c.Node(node).DB()).Read(fmt.Append(nil, "key", i))
		require.NoError(c.T, err)
		if own.Found() && !own.Tombstone {
			n++
		}
	}
	return n
}

// CompactAndCountTombstones compacts all running nodes and returns the number of tombstones that remain.
func CompactAndCountTombstones(c *kvtest.Cluster) (n int) {
	c.T.Helper()
	for i, node := range c.Nodes() {
		if node.DB() == nil {
			continue
		}
		require.NoError(c.T, probe.Compact(node.DB()))
		for _, held := range LocalRecords(c, i) {
			if held.Tombstone {
				n++
			}
		}
	}
	return n
}

// CountIncompletePartitions returns the number of partitions that may be missing data, summed over the running nodes.
func CountIncompletePartitions(c *kvtest.Cluster) (n int) {
	for _, node := range c.Running() {
		n += node.DB().Metrics().Incomplete
	}
	return n
}

// PendingHints returns the total number of hints and of partitions marked for repair on the running nodes.
func PendingHints(c *kvtest.Cluster) (hints, partitions int) {
	for _, n := range c.Nodes() {
		if n.DB() == nil {
			continue
		}
		for _, m := range Status(c, n.Index).Members {
			hints += m.Kept.Hints
			partitions += m.Kept.Partitions
		}
	}
	return hints, partitions
}

// ReportViolations fails the test for each violation.
func ReportViolations(c *kvtest.Cluster, violations []check.Violation) {
	c.T.Helper()
	for _, v := range violations {
		c.T.Error(v)
	}
}

// CountNodesWithValue counts the running nodes whose local record of key contains value.
func CountNodesWithValue(c *kvtest.Cluster, key string, value []byte) (n int) {
	c.T.Helper()
	for _, node := range c.Nodes() {
		if db := node.DB(); db != nil {
			held, err := probe.RawStoredValue(db, key)
			require.NoError(c.T, err)
			if bytes.Contains(held, value) {
				n++
			}
		}
	}
	return n
}

// CountDivergedKeys counts the keys that have not converged at their owners. It ignores pending hints.
func CountDivergedKeys(c *kvtest.Cluster) int {
	c.T.Helper()
	keys := map[string]bool{}
	for _, v := range ConvergenceViolations(c, clustercheck.Exchanged) {
		if v.Op.Key != "" {
			keys[v.Op.Key] = true
		}
	}
	return len(keys)
}

// RepairUntilMerkleTreesAgree runs a repair between each pair of nodes until their Merkle trees are equal. The first
// attempt should find no difference, except for deletes that have not reached all owners.
func RepairUntilMerkleTreesAgree(c *kvtest.Cluster) {
	c.T.Helper()
	for _, n := range c.Nodes() {
		for _, mate := range c.Nodes() {
			for try, agreed := 0, mate == n; !agreed; try++ {
				// Retry, because messages may be lost.
				require.Less(c.T, try, 30, "%s and %s", n.ID(), mate.ID())
				agreed = true
				for p, err := range n.DB().Repair(ctx, kvstore.RepairWith(mate.ID())) {
					agreed = agreed && err == nil && p.Differed == 0
				}
				if !agreed {
					time.Sleep(ConvergePollInterval)
				}
			}
		}
	}
}
