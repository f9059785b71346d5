//go:build system || invariants

package scaletest

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file derives the search's epochs, roles, fences and quorums from the production code.

const letters = "abcdef" // the members

// A set is a bitmask of members, with one bit for each character of letters.
type set uint8

func (s set) has(m int) bool { return s>>m&1 == 1 }

func (s set) String() (ids string) {
	for m := range letters {
		if s.has(m) {
			ids += letters[m : m+1]
		}
	}
	return ids
}

func letter(e *topology.Epoch, i int32) int { return strings.Index(letters, e.Members[i].ID) }

func setOf(e *topology.Epoch, members []int32) (s set) {
	for _, i := range members {
		s |= 1 << letter(e, i)
	}
	return s
}

// An epoch is an epoch that the cluster may agree on, with the members' roles for the single partition. Epochs form
// a tree, and are identified by their index in search.epochs.
type epoch struct {
	*topology.Epoch
	chain         []uint16 // the path from the first epoch to this epoch
	wishes, moves int      // the number of changes accepted and moves begun
	move          uint64

	owners, holders, streamers set
	sources                    []int
	enough                     [kinds][1 << len(letters)]bool // whether a set of answers is a quorum, by kind of call

	next map[cause]uint16 // 0: none
}

// A cause is what triggers a new epoch: the next requested change (wish), or the members' progress reports.
type cause struct {
	wish                    bool
	answered, lacking, dead set
}

// add records e as a child of prev and returns its index.
func (s *search) add(prev *epoch, e *topology.Epoch, wishes int) uint16 {
	name := fmt.Sprint(e.Hash(), wishes)
	if id, ok := s.byName[name]; ok {
		return id
	}
	require.Less(s.t, len(s.epochs), math.MaxUint16)
	id := uint16(len(s.epochs))
	x := &epoch{Epoch: e, chain: append(slices.Clone(prev.chain), id), wishes: wishes, moves: prev.moves, next: map[cause]uint16{},
		owners: setOf(e, e.Ring.Owners(0)), holders: setOf(e, e.Holders(0)), streamers: setOf(e, e.Streamers(0))}
	if e.Move != nil {
		if x.move = e.Move.Since; x.move != prev.move {
			x.moves++
		}
	}
	if x.moves > s.moves {
		return 0
	}
	for _, i := range e.Ring.Owners(0) {
		if !e.Standing(int(i)).Lost {
			x.sources = append(x.sources, letter(e, i))
		}
	}
	switch slices.Sort(x.sources); s.without {
	case streamAll:
		x.sources = x.sources[:1]
	case streamStayers:
		x.streamers &^= x.owners
	}
	for k := writing; k < kinds; k++ {
		need := s.need(k, x.owners, setOf(e, e.Target().Owners(0)))
		for answered := range x.enough[k] {
			x.enough[k][answered] = verdict(k, need, set(answered)) == replica.Done
		}
	}
	s.epochs, s.byName[name] = append(s.epochs, x), id
	return id
}

// need returns the requirement for level Quorum, as package coord computes it.
func (s *search) need(k kind, before, after set) (need replica.Need) {
	switch {
	case k == repairing && s.without == readRepair:
		return need
	case k == reading && s.without == oldOwners:
		before = after
	case k == reading && s.without == jointReads, k == writing && s.without == jointWrites, k == repairing && s.without == jointReadRepair:
		after = before
	}
	for _, side := range []set{before, after} {
		need.Groups = append(need.Groups, replica.Group{Of: uint64(side), Count: replica.Majority(len(side.String()))})
	}
	return need
}

func verdict(k kind, need replica.Need, answered set) replica.Verdict {
	w, r := replica.NewWrite(need, len(letters)), replica.NewRead(need, len(letters))
	for m := range letters {
		if answered.has(m) {
			w.Ack(m)
			r.Answer(m, replica.Record{Dot: vclock.Dot{Stamp: 1, Actor: 1}})
		}
	}
	if k == reading {
		return r.Verdict()
	}
	return w.Verdict()
}

// after returns the epoch that follows e because of c, or 0 if there is none.
func (s *search) after(e *epoch, c cause) uint16 {
	id, known := e.next[c]
	if known {
		return id
	}
	if !c.wish {
		reports := make([]topology.Report, len(e.Members))
		for i := range reports {
			m := letter(e.Epoch, int32(i))
			reports[i] = topology.Report{Answered: c.answered.has(m), Lacking: int(c.lacking >> m & 1), Dead: c.dead.has(m), Overdue: c.dead.has(m)}
		}
		if next, _ := e.Advance(reports, 0); next != nil {
			id = s.add(e, next, e.wishes)
		}
	} else if e.wishes < len(s.later) {
		if next, err := s.later[e.wishes](e.Epoch); err == nil {
			// A refused change may still be accepted in a later epoch.
			id = s.add(e, next, e.wishes+1)
		}
	}
	e.next[c] = id
	return id
}
