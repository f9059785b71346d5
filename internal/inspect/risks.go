package inspect

import (
	"fmt"
	"slices"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// Risks says, in sentences, how many partitions a change endangers that removes some members
// and leads to the ring after.
func Risks(v *cluster.View, after *ring.Ring, removed []string) (sentences []string) {
	lost, minority, fewer := 0, 0, 0
	for p := range v.Ring.Partitions() {
		owners := v.Ring.Owners(p)
		alive, stays := 0, 0
		for _, i := range owners {
			n := &v.Nodes[i]
			if !n.Dead {
				alive++
				if !slices.Contains(removed, n.ID) {
					stays++
				}
			}
		}
		switch {
		case alive == 0:
			lost++
		case stays < replica.Majority(len(owners)):
			minority++
		}
		if len(after.Owners(p)) < len(owners) {
			fewer++
		}
	}
	for _, r := range []struct {
		partitions int
		text       string
	}{
		{lost, "have no live owner: the change would lose them"},
		{minority, "keep less than a majority of their owners: remove one at a time, and let the others copy before the next"},
		{fewer, "would have fewer replicas than now"},
	} {
		if r.partitions > 0 {
			sentences = append(sentences, fmt.Sprintf("%d partitions %s", r.partitions, r.text))
		}
	}
	return sentences
}

// PartitionBytes is the mean size of this node's partitions as they are stored, or 0.
func (in *Inspector) PartitionBytes(v *cluster.View) int64 {
	if v.Owned.Len() == 0 {
		return 0
	}
	m := in.store.Engine().Metrics()
	return (int64(m.TableBytes) + m.MemtableBytes) / int64(v.Owned.Len())
}
