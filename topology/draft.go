package topology

import (
	"cmp"
	"fmt"
	"slices"

	"example.com/kvstore/ring"
)

// A draft is the next epoch in the making. Every Movable epoch is made from one, so none
// forgets a move that is under way.
type draft struct {
	Epoch // Ring and Move.To may lack members, or have others, until finish
	prev  *Epoch
	seats []seat
	// fenced are the partitions for which requests of earlier epochs will be refused.
	fenced ring.Set
}

type seat struct {
	Member
	Standing
}

func (e *Epoch) draft() *draft {
	d := &draft{Epoch: *e, prev: e}
	d.Number, d.Prev, d.GoalN, d.Holds = e.Number+1, e.Hash(), cmp.Or(e.GoalN, e.Ring.N()), slices.Clone(e.Holds)
	for i, m := range e.Members {
		d.seats = append(d.seats, seat{m, e.Standing(i)})
	}
	return d
}

// seat is that of the member id, or nil.
func (d *draft) seat(id string) *seat {
	if i := slices.IndexFunc(d.seats, func(s seat) bool { return s.ID == id }); i >= 0 {
		return &d.seats[i]
	}
	return nil
}

// keep dismisses all members but these, and ends their holds.
func (d *draft) keep(seats []seat) {
	d.seats = seats
	d.Holds = slices.DeleteFunc(d.Holds, func(h Hold) bool {
		return !slices.ContainsFunc(seats, func(s seat) bool { return s.UID == h.By })
	})
}

// endMove leaves the data with the owners of r, the old or the new ones.
func (d *draft) endMove(r *ring.Ring) {
	d.Ring, d.Move, d.fenced = r, nil, r.Select(d.prev.Moving)
}

func (d *draft) finish() (_ *Epoch, err error) {
	slices.SortFunc(d.seats, func(a, b seat) int { return cmp.Compare(a.ID, b.ID) })
	e := d.Epoch
	if e.Ring, err = d.carry(d.Ring); err != nil {
		return nil, err
	}
	if d.Move != nil {
		e.Move = &Move{Since: d.Move.Since, Stamp: d.Move.Stamp}
		if e.Move.To, err = d.carry(d.Move.To); err != nil {
			return nil, err
		}
	}
	e.Members, e.Standings = nil, nil
	for i, s := range d.seats {
		s.Node = e.Ring.Nodes()[i]
		if err := cmp.Or(checkMember(s.Member), checkMember(Member{Node: s.Goal, UID: s.UID})); err != nil {
			return nil, err
		}
		e.Members, e.Standings = append(e.Members, s.Member), append(e.Standings, s.Standing)
	}
	e.Holds = slices.SortedFunc(slices.Values(d.Holds), func(a, b Hold) int { return cmp.Compare(a.ID, b.ID) })
	if b, _ := e.AppendBinary(nil); len(b) > maxEpochBytes {
		return nil, fmt.Errorf("topology: the epoch would have %d bytes, at most %d are supported", len(b), maxEpochBytes)
	}
	if err := e.check(); err != nil {
		return nil, err
	}
	return &e, nil
}

// carry gives the placement r with the draft's members. Those that r lacks own nothing.
func (d *draft) carry(r *ring.Ring) (*ring.Ring, error) {
	nodes := make([]ring.Node, len(d.seats))
	for i, s := range d.seats {
		nodes[i] = ring.Node{ID: s.ID, Zone: s.Zone, DataCenter: s.DataCenter}
		if j := r.Index(s.ID); j >= 0 {
			nodes[i] = r.Nodes()[j]
		}
	}
	return r.Carry(d.Number, nodes, func(p int) uint64 {
		if d.fenced.Has(p) {
			return d.Number
		}
		return d.prev.Ring.Changed(p)
	})
}
