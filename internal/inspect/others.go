package inspect

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// This file has what a node must know of the others to judge its own health.

// OthersAreSlow reports whether at least half of the other members that hold data have a slow log.
// It waits so long for them.
func (in *Inspector) OthersAreSlow(wait time.Duration) bool {
	ctx, cancel := context.WithTimeout(in.life.Context(), wait)
	defer cancel()
	var others []*cluster.Node
	v := in.cluster.View()
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Local() && n.Up() && v.Members[i].Weight > 0 {
			others = append(others, n)
			n.Probe()
		}
	}
	slow := 0
	for _, n := range others {
		if n.Degraded || in.cluster.Hangs(ctx, n) {
			slow++
		}
	}
	return slow > 0 && 2*slow >= len(others)
}

// KeeperOfMissed names a member that answered that it keeps hints or marks for this node, unless all
// that answer have missed writes too: overload or a lossy network would turn callers away from all.
// Only this node's data centre counts, since all of it misses writes while a link is down.
func (in *Inspector) KeeperOfMissed(v *cluster.View, answers []cluster.Answer) string {
	keepers := map[uint64]string{} // by the member that has missed writes
	for target, kept := range in.hints.Pending() {
		if kept.Hints > 0 || kept.Partitions > 0 {
			keepers[v.Successor(target)] = "" // this node
		}
	}
	var others []uint64 // that hold data, and have answered
	for i, a := range answers {
		if !v.Nodes[i].Near {
			continue
		}
		told, err := cluster.Decode(a, replica.DecodeConditionReply) // another's silence is no fault of this node
		if err == nil && v.Members[i].Weight > 0 {
			others = append(others, v.Nodes[i].UID)
		}
		for _, kept := range told.Kept {
			keepers[v.Successor(kept.Target)] = v.Nodes[i].ID
		}
	}
	complete := func(uid uint64) bool { _, missed := keepers[uid]; return !missed }
	if v.Self < 0 || len(others) > 0 && !slices.ContainsFunc(others, complete) {
		return ""
	}
	return keepers[v.Nodes[v.Self].UID]
}
