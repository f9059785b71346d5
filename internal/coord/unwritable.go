package coord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store/clock"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A last-writer-wins write needs a timestamp, and the clock issues one only below an upper bound that it has saved. A
// node whose disk accepts no writes therefore asks another member to coordinate the write. It does so only before the
// write's first timestamp, when nothing can have been stored (rule: unwritable).
//
// Other writes need no such help. Paxos needs only the disks of a majority, and a causal write moves on to the next
// owner.

// diskStallsAfter is how long the clock may wait for the disk before writes are forwarded. It is well above the
// occasional slow sync of a healthy disk.
const diskStallsAfter = 500 * time.Millisecond

var (
	errUnwritable       = errors.New("its disk accepts no writes")
	errDiskHoldsUpCalls = fmt.Errorf("%w: too many writes wait for its disk", errs.Overloaded)
)

// An ownDiskError means that this node's disk has prevented a write's first timestamp.
type ownDiskError struct {
	error
	deadline time.Time // of the write
}

func (e *ownDiskError) Unwrap() error { return e.error }

// newPlainTimestamp issues the timestamp for an attempt of a last-writer-wins write. It returns an *ownDiskError if
// the write should be forwarded instead.
func (c *Coordinator) newPlainTimestamp(ctx context.Context, w *Write, deadline time.Time) (uint64, error) {
	mayForward := !w.mustStay && w.from == ""
	if !mayForward {
		return c.newTimestamp(ctx, w.above.Stamp, deadline)
	}
	stamp, err := c.newTimestampUnlessStalled(ctx, w.above.Stamp, deadline, diskStallsAfter)
	if err == clock.ErrStalled {
		if members, _ := chooseMembersToWriteFor(c.cluster.View(), w, err); len(members) > 0 {
			return 0, &ownDiskError{err, deadline}
		}
		stamp, err = c.newTimestamp(ctx, w.above.Stamp, deadline)
	}
	if err == nil {
		w.mustStay = true
		return stamp, nil
	}
	if !errs.IsRefusedByDisk(err) || len(c.cluster.View().Nodes) == 1 {
		return 0, err
	}
	// Make the clock keep trying the disk, so that gossip reports its state even if no other write arrives.
	c.store.Clock.RecordWriteActivity()
	return 0, &ownDiskError{err, deadline}
}

// forwardOnDiskError has another member coordinate a write that this node's disk has prevented.
func (c *Coordinator) forwardOnDiskError(ctx context.Context, original *Write, own *ownDiskError) (vclock.Version, error) {
	w := *original // The copy keeps the caller's Write off the heap.
	ctx, cancel := context.WithDeadline(ctx, own.deadline)
	defer cancel()
	v := c.cluster.View()
	members, f := chooseMembersToWriteFor(v, &w, own.error)
	if len(members) > 0 {
		f = w.newQuorumFailure()
		if err := c.forwarding.LockWithDeadline(ctx, own.deadline); err != nil {
			return vclock.Version{}, f.ErrorWithCause(err)
		}
		out, _, err := c.tryCoordinatorsInTurn(ctx, v, members, &w, &f, own.deadline)
		c.forwarding.Unlock()
		if err != errAllRefused {
			return out.version, err
		}
	}
	if own.error == clock.ErrStalled {
		w.mustStay = true
		return c.putPlain(ctx, &w)
	}
	// A QuorumFailure tells a client that other nodes would fail too, unless the kind says that their trouble passes.
	f.Kind = own.error
	if shared := f.commonReplicaError(); shared != nil && !errs.IsRefusedByDisk(shared) {
		f.Kind = fmt.Errorf("%w; at the other members: %w", own.error, shared)
	}
	return vclock.Version{}, &f
}

// chooseMembersToWriteFor returns the members that may coordinate w in place of this node, whose disk has returned
// ownErr. There are none if too few owners can store the write, and the QuorumFailure then names the others.
// Forwarding such a write would turn a definite failure into an unknown outcome.
func chooseMembersToWriteFor(v *cluster.View, w *Write, ownErr error) ([]cluster.Target, QuorumFailure) {
	f := w.newQuorumFailure()
	owners, need, err := chooseTargets(v, v.Partition(unsafeKeyBytes(w.Key)), &f, nil)
	if err != nil || !mayReachLevelWithoutThisNode(owners, need, &f) {
		return nil, f
	}
	isUnfit := func(t cluster.Target) bool {
		// A disk that has only stalled is better than another that is known to be slow.
		return t.Unwritable || (ownErr == clock.ErrStalled && (t.Degraded || t.SlowSyncs))
	}
	return slices.DeleteFunc(forwardTargets(v, w), isUnfit), f
}

// mayReachLevelWithoutThisNode reports whether enough other owners can store a write. It lists those that cannot in f.
func mayReachLevelWithoutThisNode(owners []cluster.Target, need replica.Need, f *QuorumFailure) bool {
	var unable uint64
	for i, t := range owners {
		var err error
		switch {
		case t.StandIn != nil:
		case t.Down:
			err = errs.Down
		case t.Local(), t.Unwritable:
			err = errUnwritable
		case t.Full && f.Op != OpDelete:
			err = errs.NoSpace
		}
		if err != nil {
			unable |= 1 << i
			f.Replicas = append(f.Replicas, ReplicaError{Node: t.ID, Err: err})
		}
	}
	return need.Possible(unable, len(owners))
}

// noteWhetherDiskHoldsUpCalls decides whether new writes skip this node's own copy. A writeCall returns to its pool
// only when the local disk has answered, so a hung disk would use up the pool, and all further writes would fail.
func (c *Coordinator) noteWhetherDiskHoldsUpCalls(writesInUse int) {
	c.diskHoldsUpCalls.Store(writesInUse > MaxInFlight/2 && c.store.Throttle.RecentWALLatency() > diskStallsAfter)
}
