package client

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/session"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

// A busy client bundles its writes: it sends a number of concurrent writes to the same owner before it
// uses another owner. Writes that go through one node share system calls and disk syncs. Each process prefers the
// nodes in its own random order, so that the load of many processes is spread evenly.
const (
	// minWritesToBundle is the number of in-flight writes at which the client starts sending them to the same node.
	// Fewer writes would gain little.
	minWritesToBundle = 8
	// maxBundleWeight is the total weight of the concurrent calls that the client sends to its preferred node before
	// it uses another node. A higher limit would gain little, and more calls would stall if the node hung.
	maxBundleWeight = 64
	// plainWriteWeight is the weight of a put or delete.
	plainWriteWeight = 2
	// strongCallWeight is the weight of a Touch or Mutate. Such calls are spread over the two phases of Paxos, so it
	// takes twice as many of them to share a system call or a sync equally well.
	strongCallWeight = 1
	// A batch of up to maxBundledBatchKeys keys is sent to as few nodes as possible. Larger batches are faster when
	// spread over several nodes.
	maxBundledBatchKeys = 128
	// assumedReplicationDelay is how long the client expects a write below Quorum to take to reach all owners.
	assumedReplicationDelay = unresponsiveAfter
)

// processSeed is the default for Options.Seed when a client ranks the nodes in a random order. A busy client
// concentrates its writes on the nodes that come first.
var processSeed = run.NewRand(0, "ranks", 0).Uint64()

func nodePreferenceRank(node string, seed uint64) uint64 {
	return run.MixBits(cmp.Or(seed, processSeed) ^ ring.Token(node))
}

// writeBundlingState tracks whether the client may bundle writes, that is, send writes of different keys through
// the same node. Calls with a consistency level weaker than Quorum turn bundling off. Such calls rely on each key
// always going to the same replica, where a read is likely to see earlier writes.
type writeBundlingState struct {
	// writes counts the client's in-flight writes that may be sent to any replica of their key.
	writes atomic.Int32
	// reads counts the client's in-flight multi-key reads that may be sent to any replica; see runBundledRead.
	reads atomic.Int32
	// weakReads is set permanently once the client has made a read whose consistency level may need less than a
	// majority.
	weakReads atomic.Bool
	// resumeAt is the time until which every write must go to its key's first replica, because a recent write with
	// a consistency level weaker than Quorum may not have reached the other replicas yet. It is 0 if there was no
	// such write.
	resumeAt atomic.Int64
	// strongKeys detects frequently used keys among Touch and Mutate calls. Calls on such a key keep going to its
	// first owner, so that their Paxos rounds do not compete.
	strongKeys recentKeys
}

// mayBeWeakerThanQuorum reports whether consistency level l may need fewer replicas than a majority.
//
// It assumes that Default means Quorum. That is safe, because a node with another default tells clients not to
// bundle writes through it (see wire.ClusterLayout.Bundles).
func mayBeWeakerThanQuorum(l coord.Level) bool {
	return l != coord.Default && l != coord.Quorum && l != coord.All && l != coord.Strong
}

// disableIfWeakConsistency turns bundling off if q's consistency level may be weaker than Quorum. Such requests rely on
// each key always going to the same replica. A weak write turns bundling off briefly, to let the write reach all
// replicas. A weak read turns it off for good.
func (b *writeBundlingState) disableIfWeakConsistency(q *wire.Request) {
	isWeak := mayBeWeakerThanQuorum(q.Level)
	for i := range q.Entries {
		isWeak = isWeak || mayBeWeakerThanQuorum(q.Entries[i].Level)
	}
	switch {
	case !isWeak || b.weakReads.Load():
	case q.Op.IsRead():
		b.weakReads.Store(true)
	default:
		b.resumeAt.Store(int64(monotonicNow() + assumedReplicationDelay))
	}
}

func (b *writeBundlingState) isAllowed() bool {
	resumes := monotonicTime(b.resumeAt.Load())
	return !b.weakReads.Load() && (resumes == 0 || monotonicNow() > resumes)
}

// canAnyOwnerCoordinate reports whether e may be sent to any replica of its key. That is true of an ordinary quorum
// write outside a session.
//
// Other writes go to the key's first replica. This lets conditional writes queue there instead of competing. It
// also keeps writes at weaker consistency levels in order.
func canAnyOwnerCoordinate(e *wire.RequestEntry) bool {
	if needsFirstOwner(&e.Options) {
		return false
	}
	return e.Level == coord.Default || e.Level == coord.Quorum
}

// needsFirstOwner reports whether an option ties a write to its key's first owner, whatever its consistency level.
func needsFirstOwner(o *coord.Options) bool {
	return o.IsConditional() || o.KeepTTL || o.Replaces || o.Sloppy
}

// mayChooseAnyReplica reports whether the client may send a call to any owner of its key. A client that uses
// consistency levels weaker than Quorum must keep to the key's first owner, where it is most likely to see its own
// writes.
func (c *Client) mayChooseAnyReplica() bool {
	return !mayBeWeakerThanQuorum(coord.Level(c.opts.Read)) && c.bundling.isAllowed()
}

// mayChooseAnyReplicaForBatch reports whether each entry of a batch may be sent to any of its owners.
func (c *Client) mayChooseAnyReplicaForBatch(ctx context.Context, entries []wire.RequestEntry) bool {
	if len(entries) > maxBundledBatchKeys || session.ExistsInContext(ctx) || !c.mayChooseAnyReplica() {
		return false
	}
	for i := range entries {
		if !canAnyOwnerCoordinate(&entries[i]) {
			return false
		}
	}
	return true
}

// A nodeSubBatch is the part of a batch that goes to one node. To save requests, a key is added to an existing
// sub-batch if its node has a replica of the key.
type nodeSubBatch struct {
	index  int
	member int32 // the node's index in the ring
}

// findSubBatchForKey returns the index of the first sub-batch whose node owns the key with the given hash.
func (t *routingTable) findSubBatchForKey(subBatches []nodeSubBatch, keyHash uint64) (index int, ok bool) {
	for _, b := range subBatches {
		if slices.Contains(t.ring.Owners(t.ring.Partition(keyHash)), b.member) {
			return b.index, true
		}
	}
	return 0, false
}

// choosePreferredReplica picks the replica on which to concentrate writes. It returns the first eligible one, in the
// client's order of preference, whose bundle is not full. It returns nil if there is none.
func choosePreferredReplica(routes []*route, owners []int32, isEligible func(owner int32) bool) (best *route) {
	for _, i := range owners {
		r := routes[i]
		if r == nil || !r.Bundles || r.health.bundleWeight.Load() >= maxBundleWeight {
			continue
		}
		if (best == nil || r.health.rank < best.health.rank) && isEligible(i) {
			best = r
		}
	}
	return best
}

// runBundledIfPossible is like runWithRetries, but lets a busy client send concurrent writes through the same node.
// This applies only to writes that need not go to their key's first owner.
func (t *task) runBundledIfPossible(q *wire.Request, attempt func(*route) error) error {
	mayBundle := false
	weight := int32(plainWriteWeight)
	switch {
	case q.Session != nil:
	case q.Touch, q.Op == wire.Mutate && canAnyOwnerCoordinate(&q.RequestEntry):
		mayBeHot := t.client.bundling.strongKeys.recordKeyUse(t.token)
		mayBundle = !mayBeHot
		weight = strongCallWeight
	case q.Op == wire.Write:
		mayBundle = canAnyOwnerCoordinate(&q.RequestEntry)
	}
	if !mayBundle {
		return t.runWithRetries(attempt)
	}
	underWay := t.client.bundling.writes.Add(1)
	defer t.client.bundling.writes.Add(-1)
	t.bundled = underWay >= minWritesToBundle && t.client.mayChooseAnyReplica()
	return t.runWithRetries(func(r *route) error {
		r.health.bundleWeight.Add(weight)
		defer r.health.bundleWeight.Add(-weight)
		return attempt(r)
	})
}
