package clustercheck

import (
	"fmt"
	"maps"
	"slices"

	"example.com/kvstore/internal/check"
	"example.com/kvstore/vclock"
)

// A StoredRecord describes one node's local record of a key.
type StoredRecord struct {
	// Dot identifies the newest write in the record.
	Dot vclock.Dot
	// Tombstone is true for a last-writer-wins or Paxos delete, which tombstone GC may purge.
	Tombstone bool
	// OnlyDeletes is set for a causal record without a value, which each owner also purges in its own time.
	OnlyDeletes bool
	// Bytes encodes the whole record. Two records are equal if and only if their Bytes are.
	Bytes string
}

// NodeContents is what one node stores after all faults have ended and repair has had time to run.
type NodeContents struct {
	Node string
	// Held maps each key to the node's record.
	Held map[string]StoredRecord
	// Hints is the number of hints kept for other nodes. Marks is the number of partitions marked as needing
	// anti-entropy.
	Hints, Marks int
}

// A RepairStage says how far background repair should have progressed since the last fault.
type RepairStage uint8

const (
	// Exchanged means that the owners have had time to complete anti-entropy.
	Exchanged RepairStage = iota
	// Purged means that two rounds of tombstone GC have completed and all eligible tombstones have been purged.
	Purged
)

// ConvergenceViolations checks that all owners of a key store the same record, that no other node stores the key,
// and that no hints remain (checker K5, invariant I3). Owners purge tombstones at different times, so a tombstone counts as
// equal to no record. If after is Purged, no tombstone may remain.
func ConvergenceViolations(nodes []NodeContents, owners func(key string) []string, after RepairStage) []check.Violation {
	var violations []check.Violation
	broken := func(key, format string, args ...any) {
		violations = append(violations, check.Violation{Rule: "K5", Op: check.Op{Key: key}, Why: fmt.Sprintf(format, args...)})
	}
	var keys []string
	for _, n := range nodes {
		if n.Hints > 0 || n.Marks > 0 {
			broken("", "node %s keeps %d hints and %d marks", n.Node, n.Hints, n.Marks)
		}
		keys = slices.AppendSeq(keys, maps.Keys(n.Held))
	}
	slices.Sort(keys)
	for _, key := range slices.Compact(keys) {
		own := owners(key)
		var first *NodeContents
		for i := range nodes {
			n := &nodes[i]
			h, holds := n.Held[key]
			switch {
			case !slices.Contains(own, n.Node):
				if holds {
					broken(key, "node %s has it and is no owner: %s", n.Node, h.Bytes)
				}
				continue
			case holds && h.Tombstone && after == Purged:
				broken(key, "node %s has a tombstone still, %v", n.Node, h.Dot)
			}
			if first == nil {
				first = n
			} else if a := first.Held[key]; a.bytesUnlessTombstone() != h.bytesUnlessTombstone() {
				broken(key, "node %s has %q, and node %s %q", first.Node, a.Bytes, n.Node, h.Bytes)
			}
		}
	}
	return violations
}

// bytesUnlessTombstone returns the contents that must be equal at all owners. A tombstone compares equal to a missing
// record.
func (h StoredRecord) bytesUnlessTombstone() string {
	if h.Tombstone || h.OnlyDeletes {
		return ""
	}
	return h.Bytes
}
