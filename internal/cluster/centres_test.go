package cluster

import (
	"fmt"
	"math/bits"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// The search has a model of the owners of one key, and the real join of a read. Any of them may reach any others in
// each step, which covers all cuts. The first three are a data centre, whose nodes restart at will. Node 0 may come
// back once as a stale copy of itself.

// An ownerSet has a bit for each owner.
type ownerSet uint8

const centre ownerSet = 0b111

func (s ownerSet) len() int { return bits.OnesCount8(uint8(s)) }

type twoCentres struct {
	starting, confined, incomplete ownerSet // the rest is trusted
	putBack                        bool
	// A delete becomes a tombstone at each owner, which is purged when all have promised a horizon above it.
	deleted, promised, purged ownerSet
	proven                    bool
	// Two conditions, of which one may succeed, get votes. Node 0 forgets its own when it is put back.
	votes   [2]ownerSet
	voted   ownerSet
	knowing ownerSet // those that remember a stamp of node 0 from after its vote
}

type centresSearch struct {
	all        ownerSet
	conditions bool // they are searched in place of the delete
	// Each of these breaks the rule confined.
	servesAlone, votesConfined bool
}

func (m centresSearch) majority(s ownerSet) bool { return s.len() >= replica.Majority(m.all.len()) }

// admit lets a node that has started hear from some others.
func (m centresSearch) admit(s twoCentres, node, heard ownerSet) twoCentres {
	switch {
	case s.promised&node == 0 && heard&s.purged != 0, node == 1 && s.putBack && heard&s.knowing != 0:
		s.incomplete |= node
	case m.majority(heard | node):
		s.confined &^= node
	case isDataCentreQuorum((heard&centre).len(), 1, centre.len()) || m.servesAlone:
		s.confined |= node
	default:
		return s
	}
	s.starting &^= node
	return s
}

// steps gives all states that can follow s by a step of one node.
func (m centresSearch) steps(s twoCentres, node ownerSet) (next []twoCentres) {
	step := func(possible bool, change func(*twoCentres)) {
		if n := s; possible {
			change(&n)
			next = append(next, n)
		}
	}
	serves, confined := (s.starting|s.incomplete)&node == 0, s.confined&node != 0
	step(node&centre != 0, func(n *twoCentres) { n.starting, n.confined = s.starting|node, s.confined&^node })
	for heard := ownerSet(0); heard <= m.all && (s.starting|s.confined)&node != 0; heard++ {
		step(heard&node == 0, func(n *twoCentres) { *n = m.admit(s, node, heard) })
	}
	// The rule stale-directory covers a vote only once each majority has a member that remembers it.
	step(node == 1 && s.starting&1 != 0 && !s.putBack && (s.voted&1 == 0 || !m.majority(m.all&^s.knowing)), func(n *twoCentres) {
		n.putBack, n.deleted, n.promised, n.purged, n.voted = true, s.deleted&^1, s.promised&^1, s.purged&^1, s.voted&^1
	})
	if m.conditions {
		step(node != 1 && s.voted&1 != 0 && !s.putBack, func(n *twoCentres) { n.knowing |= node })
		for i := range s.votes {
			step(serves && (!confined || m.votesConfined) && s.voted&node == 0, func(n *twoCentres) { n.voted, n.votes[i] = s.voted|node, s.votes[i]|node })
		}
		return next
	}
	step(s.promised&node == 0 && s.deleted&^s.purged != 0, func(n *twoCentres) { n.deleted |= node })
	step(serves && !confined && s.deleted == m.all, func(n *twoCentres) { n.promised |= node })
	step(s.promised == m.all, func(n *twoCentres) { n.proven = true })
	step(s.proven && s.promised&node != 0, func(n *twoCentres) { n.purged |= node })
	return next
}

// fault tells what is wrong with a state that has followed another, if anything.
func (m centresSearch) fault(before, s twoCentres) string {
	readable := centre &^ s.starting &^ s.incomplete
	switch {
	case m.majority(s.votes[0]) && m.majority(s.votes[1]):
		return "both conditions succeed"
	case before.starting&readable&^s.deleted != 0 && s.purged|1 == m.all:
		return "a value is served that all others have purged"
	}
	for asked := range centre + 1 {
		if s.proven && asked.len() == 2 && asked&^readable == 0 && s.finds(asked) {
			return "a deleted key is back at LocalQuorum"
		}
	}
	return ""
}

// finds reports whether a read of these owners gives the value that was deleted.
func (s twoCentres) finds(asked ownerSet) bool {
	const putAt, deletedAt, horizon = 1, 2, 3
	var r replica.Read
	r.Reset(replica.Need{Count: asked.len()}, centre.len())
	for i := range centre.len() {
		switch node := ownerSet(1) << i; {
		case asked&node == 0:
		case s.purged&node != 0:
			r.Absent(i, horizon)
		case s.deleted&node != 0:
			r.Answer(i, replica.Record{Dot: vclock.Dot{Stamp: deletedAt, Actor: 1}, Tombstone: true})
		default:
			r.Answer(i, replica.Record{Dot: vclock.Dot{Stamp: putAt, Actor: 1}})
		}
	}
	return r.Settle() && !r.Disputed() && r.Joined().Dot.Stamp == putAt
}

func (m centresSearch) run() (states int, fault string) {
	first := twoCentres{deleted: 1 << centre.len()}
	seen := map[twoCentres]bool{first: true}
	for queue := []twoCentres{first}; len(queue) > 0; queue = queue[1:] {
		for i := range m.all.len() {
			for _, s := range m.steps(queue[0], 1<<i) {
				if fault := m.fault(queue[0], s); fault != "" {
					return len(seen), fmt.Sprintf("%s: %+v", fault, s)
				}
				if !seen[s] {
					seen[s], queue = true, append(queue, s)
				}
			}
		}
	}
	return len(seen), ""
}

// TestSearchConfined: no deleted key returns and no condition is decided twice, and both happen without the rule.
func TestSearchConfined(t *testing.T) {
	effort.SkipInQuickRun(t)
	effort.SkipInRaceRun(t) // It has one goroutine.
	layouts := []ownerSet{0b11_111}
	if effort.IsThoroughRun() {
		layouts = append(layouts, 0b111_111)
	}
	for _, all := range layouts {
		for _, conditions := range []bool{false, true} {
			states, fault := centresSearch{all: all, conditions: conditions}.run()
			require.Empty(t, fault)
			t.Logf("%d owners, conditions %v: %d states", all.len(), conditions, states)
		}
	}
	_, fault := centresSearch{all: layouts[0], servesAlone: true}.run()
	require.Contains(t, fault, "a value is served")
	_, fault = centresSearch{all: layouts[0], conditions: true, votesConfined: true}.run()
	require.Contains(t, fault, "both conditions succeed")
}
