package store

import (
	"cmp"
	"slices"

	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// A Place is an epoch and this node's part in it. It is immutable.
type Place struct {
	*topology.Epoch
	// Self is this node's index among the members, or -1.
	Self int32
	// Owned are the partitions of which it is an owner.
	Owned ring.Set
	// successors maps the UID of a lost directory to that of the member in its place.
	successors map[uint64]uint64
}

// newPlace is the place of the directory uid in the last epoch of chain.
func newPlace(chain []*topology.Epoch, uid uint64) *Place {
	pl := &Place{Epoch: chain[len(chain)-1], successors: map[uint64]uint64{}}
	pl.Self = int32(slices.IndexFunc(pl.Members, func(m topology.Member) bool { return m.UID == uid }))
	pl.Owned = pl.Ring.Select(func(p int) bool { return slices.Contains(pl.Ring.Owners(p), pl.Self) })
	for _, e := range chain {
		for _, old := range e.Members {
			if m, ok := pl.Member(old.ID); ok && m.UID != old.UID {
				pl.successors[old.UID] = m.UID
			}
		}
	}
	return pl
}

// Alone reports whether this node is the only member. pl may be nil.
func (pl *Place) Alone() bool { return pl != nil && len(pl.Members) == 1 && pl.Self == 0 }

// Admit says whether this node answers for partition p to a request sent in the given
// epoch (rules: fence, own-only).
func (pl *Place) Admit(epoch uint64, p int) replica.Status {
	switch {
	case epoch < pl.Ring.Changed(p):
		return replica.Stale
	case !pl.Owned.Has(p):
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

// gained are the partitions that got a new owner in any of the epochs learned since old.
// A directory that replaced another one counts as the same owner.
func (pl *Place) gained(old *topology.Epoch, learned []*topology.Epoch) ring.Set {
	owners := func(e *topology.Epoch, p int) (uids []uint64) {
		for _, i := range e.Ring.Owners(p) {
			uids = append(uids, pl.Successor(e.Members[i].UID))
		}
		return uids
	}
	return pl.Ring.Select(func(p int) bool {
		before := owners(old, p)
		for _, e := range learned {
			after := owners(e, p)
			if slices.ContainsFunc(after, func(uid uint64) bool { return !slices.Contains(before, uid) }) {
				return true
			}
			before = after
		}
		return false
	})
}
