package client

import (
	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
)

// isRefusedByNodesDisk reports whether a write failed without effect, only because of the disk of the node that got it.
// Nodes up to version 0.8.0 fail in that way. Later ones forward the write themselves, and return a QuorumError if
// other nodes cannot help either.
func (t *task) isRefusedByNodesDisk(err error) bool {
	if err == nil || (t.opName != coord.OpPut && t.opName != coord.OpDelete) {
		return false
	}
	_, concernsOwners := err.(*kvstore.QuorumError)
	return !concernsOwners && errs.IsAny(err, errs.NoSpace, errs.ReadOnly) && kvstore.OutcomeOf(err) == kvstore.NotApplied
}

// avoidUnwritableNode makes the task avoid r's node, and reports whether a node that it has not tried is available.
func (t *task) avoidUnwritableNode(r *route) (hasOtherNode bool) {
	t.avoid = append(t.avoid, r.Node)
	_, cost := t.client.members.table.Load().chooseRoute(&t.routeCriteria, monotonicNow())
	return cost < costTried
}
