package repair

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/ring"
)

const (
	// retryPass is how long a pass waits after a failure.
	retryPass = 10 * time.Second
	// recordsPerSecond bounds what the passes read that nobody waits for, so that an idle node stays idle.
	recordsPerSecond = 50_000
)

// A pass exchanges some partitions with one owner, piece by piece in the order of their tokens. After a
// failure it goes on where it was. The zero pass is over.
type pass struct {
	left     Piece
	cut      uint64    // of its beginning; each piece has this one or a later one
	differed ring.Set  // so far
	after    time.Time // it does not go on before
}

func (x *pass) over() bool { return x.left.Partitions.Len() == 0 }

// ready reports whether the next piece may be exchanged now.
func (x *pass) ready() bool { return !x.over() && !run.Now().Before(x.after) }

// advance exchanges the next piece of a pass with the member uid, and gives the partitions that it has
// finished. Those that the two no longer share, or that have to heal first, leave the pass unfinished.
func (r *Repair) advance(x *pass, uid uint64) (finished ring.Set) {
	v := r.cluster.View()
	shared := v.Shared(uid).Without(r.store.Damage.Incomplete())
	x.left.Partitions = x.left.Partitions.Intersect(shared)
	if x.over() {
		return nil
	}
	piece := x.left
	if piece.Purpose == Routine && !skipsAny(v, piece, shared) {
		piece.Partitions = nil // then the other side leaves out what it has lost, and does not refuse
	}
	result, err := r.Exchange(r.life.Context(), uid, piece)
	if err != nil {
		r.life.Logger.Debug("kvstore: exchange", "peer", uid, "err", err)
		x.after = run.Now().Add(retryPass)
		return nil
	}
	finished = result.Covered(v, x.left.Partitions)
	x.left.Partitions, x.left.From, x.differed = x.left.Partitions.Without(finished), result.End+1, result.differed.Union(x.differed)
	if piece.Purpose == Routine || !piece.AboveHorizon {
		r.life.Pause(time.Duration(result.read) * time.Second / recordsPerSecond)
	}
	return finished
}

// skipsAny reports whether a piece leaves out one of the shared partitions that lie ahead of it.
func skipsAny(v *cluster.View, piece Piece, shared ring.Set) bool {
	skipped := shared.Without(piece.Partitions).List()
	return skipped != nil && int(skipped[len(skipped)-1]) >= v.Ring.Partition(piece.From)
}

// partners are the UIDs of the live members with which this node can exchange, ascending.
func (r *Repair) partners(v *cluster.View) (uids []uint64) {
	if v.Self < 0 || !r.cluster.TrustedHere() || !defences.Exchange {
		return nil
	}
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Local() && n.Up() && !n.OffLimits && v.Shared(n.UID) != nil {
			uids = append(uids, n.UID)
		}
	}
	slices.Sort(uids)
	return uids
}
