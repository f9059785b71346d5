package store

import (
	"cmp"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/store/sums"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// A Place is an epoch and this node's part in it. It is immutable.
type Place struct {
	*topology.Epoch
	// Self is this node's index among the members, or -1 if it was replaced, dismissed or expelled.
	Self int32
	// Owned are the partitions of which it is an owner; during a move, an old one.
	Owned ring.Set
	// Held are those that it stores writes of: Owned, and what it gains in the move.
	Held ring.Set
	// Pulls are those that it has to copy from the old owners before the move can end.
	Pulls ring.Set
	// InMove are all partitions whose owners are changing.
	InMove ring.Set
	// successors maps the UID of a lost directory to that of the member in its place.
	successors map[uint64]uint64
	sumKey     sums.Key
}

// newPlace is the place of the directory uid in the last epoch of chain.
func newPlace(chain []*topology.Epoch, uid uint64) *Place {
	pl := &Place{Epoch: chain[len(chain)-1], successors: map[uint64]uint64{}}
	pl.sumKey = sums.NewKey(pl.Cluster)
	pl.Self = int32(slices.IndexFunc(pl.Members, func(m topology.Member) bool { return m.UID == uid }))
	if pl.Self >= 0 && pl.Standing(int(pl.Self)).Expelled {
		pl.Self = -1
	}
	among := func(role func(p int) []int32) ring.Set {
		return pl.Ring.Select(func(p int) bool { return slices.Contains(role(p), pl.Self) })
	}
	pl.Owned, pl.Held, pl.Pulls, pl.InMove = among(pl.Ring.Owners), among(pl.Holders), among(pl.Pullers), pl.Ring.Select(pl.Moving)
	if !defences.PullStayers {
		pl.Pulls = pl.Gains()
	}
	for _, m := range pl.Members {
		for _, old := range topology.Former(chain, m) {
			pl.successors[old] = m.UID
		}
	}
	return pl
}

// Gains are the partitions of which this node is a new owner and no old one.
func (pl *Place) Gains() ring.Set { return pl.Held.Without(pl.Owned) }

// MoveID names the move that is under way, or is 0.
func (pl *Place) MoveID() uint64 {
	if pl.Move == nil {
		return 0
	}
	return pl.Move.Since
}

// Staying reports whether member i is neither joining nor leaving. i may be -1.
func (pl *Place) Staying(i int32) bool {
	return i >= 0 && !pl.Standing(int(i)).Joining && !pl.Standing(int(i)).Leaving
}

// Alone reports whether this node is the only member. pl may be nil.
func (pl *Place) Alone() bool { return pl != nil && len(pl.Members) == 1 && pl.Self == 0 }

// outgrown reports whether next shows that this node only believed to be alone, being an older
// copy: the only member makes the next epoch itself, and so skips none.
func (pl *Place) outgrown(next *Place) bool { return pl.Alone() && next.Number > pl.Number+1 }

// Admit says whether this node answers for partition p to a request sent in the given
// epoch (rules: fence, own-only).
func (pl *Place) Admit(epoch uint64, p int) replica.Status {
	switch {
	case epoch < pl.Ring.Epoch() && epoch < pl.Ring.Changed(p) && defences.MoveFence:
		return replica.Stale
	case !pl.Held.Has(p):
		return replica.NotOwner
	}
	return replica.OK
}

// Partition is that of a key.
func (pl *Place) Partition(key []byte) int { return pl.Ring.Partition(lsm.Token(key)) }

// Tokens is the range of the user keys of partition p.
func (pl *Place) Tokens(p int) (lo, hi uint64) {
	lo, hi = pl.Ring.Range(p)
	return lo, min(hi, LastToken)
}

// Successor is the member that replaced the directory uid, or uid itself.
func (pl *Place) Successor(uid uint64) uint64 { return cmp.Or(pl.successors[uid], uid) }

// Predecessors are the lost directories that the member uid has replaced.
func (pl *Place) Predecessors(uid uint64) (lost []uint64) {
	for old, successor := range pl.successors {
		if successor == uid {
			lost = append(lost, old)
		}
	}
	return lost
}

// joinedEmpty are the partitions that got a new owner without a move, in the epochs of chain
// after old. A directory that replaced another one counts as the same owner.
func (pl *Place) joinedEmpty(old *topology.Epoch, chain []*topology.Epoch) ring.Set {
	if pl.Movable() {
		return nil
	}
	owners := func(e *topology.Epoch, p int) (uids []uint64) {
		for _, i := range e.Ring.Owners(p) {
			uids = append(uids, pl.Successor(e.Members[i].UID))
		}
		return uids
	}
	return pl.Ring.Select(func(p int) bool {
		before := owners(old, p)
		for _, e := range chain[old.Number:] {
			after := owners(e, p)
			if slices.ContainsFunc(after, func(uid uint64) bool { return !slices.Contains(before, uid) }) {
				return true
			}
			before = after
		}
		return false
	})
}
