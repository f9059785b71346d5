package move

import (
	"slices"

	"example.com/kvstore/internal/topology"
)

// isPlanCurrent reports whether streaming can continue with the view in which it began (rule: kept-progress). Planning
// again discards the pages in flight, so an epoch that concerns no owner must not cause it.
func (x *partitionStreamer) isPlanCurrent() bool {
	if x.mover.store.CheckNoOwnerChangeOrLoss(x.began) != nil {
		return false
	}
	// Declaring an owner lost changes no partition, but a move no longer streams from that owner.
	now := x.mover.cluster.View()
	return now.Number == x.view.Number || slices.Equal(lostOwnerUIDs(now.Epoch), lostOwnerUIDs(x.view.Epoch))
}

func lostOwnerUIDs(e *topology.Epoch) (uids []uint64) {
	for i, m := range e.Members {
		if e.Standing(i).Lost && m.Weight > 0 {
			uids = append(uids, m.UID)
		}
	}
	return uids
}
