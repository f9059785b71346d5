package coord

import (
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// checkFreeSpace fails if so many owners have said that they are full that a value cannot reach its level. The others
// would store it, which would leave its outcome unknown, and give reads a record that they cannot write back.
func (c *Coordinator) checkFreeSpace(targets []cluster.Target, need replica.Need, f *Failure) error {
	// A write that was sent goes on, since the owners that have it may still make its level.
	if f.Unknown {
		return nil
	}
	var unable uint64
	var reasons []ReplicaError
	for i, t := range targets {
		if err := c.predictPutError(t); err != nil {
			unable |= 1 << i
			reasons = append(reasons, ReplicaError{Node: t.ID, Err: err})
		}
	}
	if need.Possible(unable, len(targets)) {
		return nil
	}
	failure := *f
	failure.Received = 0
	failure.Replicas = reasons
	return failure.Because(errs.Partial)
}

// predictPutError gives the error that a value would meet at a target, as far as this node knows.
func (c *Coordinator) predictPutError(t cluster.Target) error {
	switch {
	case t.StandIn != nil:
		return nil
	case t.Down:
		return errs.Down
	case t.Local():
		return errs.FromEngine(c.store.Engine().Full()) // It says how much to delete.
	case t.Full:
		return errs.NoSpace
	}
	return nil
}
