package client

import (
	"cmp"
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

// Writes that go to one node together share their system calls, and the syncs of all owners. So a
// client with many writes under way fills one owner's bundle before it begins the next. Each process
// ranks the nodes by chance, so that many processes load them evenly.
const (
	// bundleFrom is how many writes must be under way. Fewer have little to share.
	bundleFrom = 8
	// bundleWrites fill a bundle. More gain little, and a node that hangs would hold them all.
	bundleWrites = 32
	// spreadWithin is the time in which a write below a quorum is taken to reach the other owners.
	spreadWithin = silentAfter
)

// processSeed is for the clients that have no Seed.
var processSeed = run.Rand(0, "ranks", 0).Uint64()

func rankOf(node string, seed uint64) uint64 {
	return run.Mix(cmp.Or(seed, processSeed) ^ ring.Token(node))
}

// bundling says whether a client bundles its writes now. Calls below a quorum mostly see the caller's
// earlier writes, but only since all go to the first owner. A client that makes such calls keeps that.
type bundling struct {
	writes    atomic.Int32 // as in health, at all nodes
	weakReads atomic.Bool  // it has made one
	resumes   atomic.Int64 // the instant when its last weak write has spread; 0 before the first
}

// weak reports whether a level may be below a quorum. The nodes vouch for Default: see wire.Layout.Bundles.
func weak(l coord.Level) bool {
	return l != coord.Default && l != coord.Quorum && l != coord.All && l != coord.Strong
}

// note is told of every request.
func (b *bundling) note(q *wire.Request) {
	switch {
	case !weak(q.Level) || b.weakReads.Load():
	case q.Op.Reads():
		b.weakReads.Store(true)
	default:
		b.resumes.Store(int64(clock() + spreadWithin))
	}
}

func (b *bundling) allowed() bool {
	resumes := instant(b.resumes.Load())
	return !b.weakReads.Load() && (resumes == 0 || clock() > resumes)
}

// anyOwner reports whether all owners are equally good for a request. Conditions take turns at the
// first owner. Below a quorum, only a common coordinator orders the writes of a key.
func anyOwner(q *wire.Request) bool {
	if q.Op != wire.Write || q.HasMore() || q.Replaces || q.Sloppy || q.Session != nil {
		return false
	}
	return q.Level == coord.Default || q.Level == coord.Quorum
}

// bundle gives the route to the owner whose bundle a write joins, or nil if all are full.
func bundle(routes []*route, owners []int32, fit func(owner int32) bool) (best *route) {
	for _, i := range owners {
		r := routes[i]
		if r == nil || !r.Bundles || r.health.writes.Load() >= bundleWrites {
			continue
		}
		if (best == nil || r.health.rank < best.health.rank) && fit(i) {
			best = r
		}
	}
	return best
}

// doBundled is do for a write that any owner may coordinate.
func (t *task) doBundled(q *wire.Request, p *wire.Reply) error {
	underWay := t.bundling.writes.Add(1)
	defer t.bundling.writes.Add(-1)
	t.bundled = underWay >= bundleFrom && !weak(coord.Level(t.opts.Read)) && t.bundling.allowed()
	return t.try(func(r *route) error {
		r.health.writes.Add(1)
		defer r.health.writes.Add(-1)
		return t.exchange(r, q, p)
	})
}
