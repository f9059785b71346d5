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

// Writes that go to one node together share their system calls, and the syncs of all owners. So a
// client with many writes under way fills one owner's bundle before it begins the next. Each process
// ranks the nodes by chance, so that many processes load them evenly.
const (
	// minWritesToBundle is how many writes must be under way. Fewer have little to share.
	minWritesToBundle = 8
	// maxBundleWrites fill a bundle. More gain little, and a node that hangs would hold them all.
	maxBundleWrites = 32
	// maxBundledBatchKeys is the size up to which a batch goes to as few owners as can be. A larger one gains more from
	// several nodes that work on it than their messages cost.
	maxBundledBatchKeys = 128
	// assumedReplicationDelay is the time in which a write below a quorum is taken to reach the other owners.
	assumedReplicationDelay = silentAfter
)

// processSeed is for the clients that have no Seed.
var processSeed = run.Rand(0, "ranks", 0).Uint64()

func nodeRank(node string, seed uint64) uint64 {
	return run.Mix(cmp.Or(seed, processSeed) ^ ring.Token(node))
}

// bundlingState says whether a client bundles its writes now. Calls below a quorum mostly see the caller's
// earlier writes, but only since all go to the first owner. A client that makes such calls keeps that.
type bundlingState struct {
	writes    atomic.Int32 // as in health, at all nodes
	weakReads atomic.Bool  // it has made one
	resumeAt  atomic.Int64 // the instant when its last weak write has spread; 0 before the first
}

// mayBeBelowQuorum reports whether a level may be below a quorum. The nodes vouch for Default: see wire.Layout.Bundles.
func mayBeBelowQuorum(l coord.Level) bool {
	return l != coord.Default && l != coord.Quorum && l != coord.All && l != coord.Strong
}

// noteRequest is told of every request.
func (b *bundlingState) noteRequest(q *wire.Request) {
	isWeak := mayBeBelowQuorum(q.Level)
	for i := range q.Entries {
		isWeak = isWeak || mayBeBelowQuorum(q.Entries[i].Level)
	}
	switch {
	case !isWeak || b.weakReads.Load():
	case q.Op.Reads():
		b.weakReads.Store(true)
	default:
		b.resumeAt.Store(int64(monotonicNow() + assumedReplicationDelay))
	}
}

func (b *bundlingState) isAllowed() bool {
	resumes := instant(b.resumeAt.Load())
	return !b.weakReads.Load() && (resumes == 0 || monotonicNow() > resumes)
}

// canUseAnyOwner reports whether all owners are equally good for an entry outside a session. Conditions take turns at the
// first owner. Below a quorum, only a common coordinator orders the writes of a key.
func canUseAnyOwner(e *wire.Entry) bool {
	if e.HasMore() || e.Replaces || e.Sloppy {
		return false
	}
	return e.Level == coord.Default || e.Level == coord.Quorum
}

// canBundleNow reports whether the client's other calls let it turn from the first owners.
func (c *Client) canBundleNow() bool {
	return !mayBeBelowQuorum(coord.Level(c.opts.Read)) && c.bundling.isAllowed()
}

// canBundleBatch reports whether the entries of a batch may go to any of their owners.
func (c *Client) canBundleBatch(ctx context.Context, entries []wire.Entry) bool {
	if len(entries) > maxBundledBatchKeys || session.In(ctx) || !c.canBundleNow() {
		return false
	}
	for i := range entries {
		if !canUseAnyOwner(&entries[i]) {
			return false
		}
	}
	return true
}

// A bundledSubBatch is a share of a batch that takes all keys of which its node is an owner.
type bundledSubBatch struct {
	index  int
	member int32 // the node's index in the ring
}

// findSubBatchAtOwner gives the first of the shares whose node is an owner of the token.
func (t *routingTable) findSubBatchAtOwner(bundles []bundledSubBatch, token uint64) (index int, ok bool) {
	for _, b := range bundles {
		if slices.Contains(t.ring.Owners(t.ring.Partition(token)), b.member) {
			return b.index, true
		}
	}
	return 0, false
}

// chooseBundleRoute gives the route to the owner whose bundle a write joins, or nil if all are full.
func chooseBundleRoute(routes []*route, owners []int32, isEligible func(owner int32) bool) (best *route) {
	for _, i := range owners {
		r := routes[i]
		if r == nil || !r.Bundles || r.health.writes.Load() >= maxBundleWrites {
			continue
		}
		if (best == nil || r.health.rank < best.health.rank) && isEligible(i) {
			best = r
		}
	}
	return best
}

// doBundled is do for a write that any owner may coordinate.
func (t *task) doBundled(q *wire.Request, p *wire.Reply) error {
	underWay := t.client.bundling.writes.Add(1)
	defer t.client.bundling.writes.Add(-1)
	t.bundled = underWay >= minWritesToBundle && t.client.canBundleNow()
	return t.runWithRetries(func(r *route) error {
		r.health.writes.Add(1)
		defer r.health.writes.Add(-1)
		return t.exchange(r, q, p)
	})
}
