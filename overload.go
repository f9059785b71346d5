package kvstore

import (
	"fmt"
	"strings"
	"time"

	"example.com/kvstore/internal/base/condition"
	"example.com/kvstore/internal/cluster"
)

const (
	// overloadReportedFor is how long after its last refused write a node reports an overload.
	overloadReportedFor = time.Minute
	// maxNamedOwners limits the members in the advice, since an overload may affect all of them.
	maxNamedOwners = 8
)

// overloadProblems returns a warning if this node has lately refused writes because their owners could not keep up.
func (db *DB) overloadProblems() []condition.Condition {
	owners := db.coord.OverloadedOwners(overloadReportedFor)
	if len(owners) == 0 {
		return nil
	}
	advice := fmt.Errorf("the cluster is overloaded: %s has refused writes in the last minute; %s; or write less",
		db.store.Self.ID, db.describeShortage(owners))
	c := condition.NewWarning("overloaded", "this node refuses excess writes", "this node no longer refuses excess writes", advice)
	return []condition.Condition{c.WithUrgency(condition.Listed)}
}

// describeShortage says which resource the overloaded owners lack, and how to get more of it.
func (db *DB) describeShortage(owners []*cluster.Node) string {
	var all, slowDisks []string
	for _, n := range owners {
		all = append(all, n.ID)
		if n.Degraded {
			slowDisks = append(slowDisks, n.ID)
		}
	}
	switch {
	case db.store.Throttle.IsCPUSaturated():
		return "its CPU is saturated; add cores or nodes"
	case slowDisks != nil:
		return "disk throughput is short at " + listOwners(slowDisks) + "; use faster volumes, add nodes"
	}
	return "disk throughput, CPU or bandwidth is short at " + listOwners(all) + "; add whichever is saturated, add nodes"
}

func listOwners(ids []string) string {
	if len(ids) > maxNamedOwners {
		return fmt.Sprintf("%s and %d more", strings.Join(ids[:maxNamedOwners], ", "), len(ids)-maxNamedOwners)
	}
	return strings.Join(ids, ", ")
}
