package coord

import (
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// checkFreeSpace fails if so many owners have full disks that a put cannot reach its consistency level. If the put
// were sent anyway, only some owners would store it. Its outcome would be unknown, and read repair could not copy
// it to the full owners.
func (c *Coordinator) checkFreeSpace(targets []cluster.Target, need replica.Need, f *QuorumFailure) error {
	// Skip the check if an earlier attempt may have stored the write. Owners that already have it need no more
	// space, so the retry may still succeed.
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
	return failure.ErrorWithCause(errs.Partial)
}

// predictPutError returns the error that a put is expected to get from the target, or nil.
func (c *Coordinator) predictPutError(t cluster.Target) error {
	switch {
	case t.StandIn != nil:
		return nil
	case t.Down:
		return errs.Down
	case t.Local():
		return errs.FromEngine(c.store.Engine().Full()) // This error says how much data to delete.
	case t.Full:
		return errs.NoSpace
	}
	return nil
}
