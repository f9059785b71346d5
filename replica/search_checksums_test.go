package replica_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
)

// This file adds checksums to the search of search_test.go (rule: equal-checksums). A sum is the set of the
// writes that it counts. That is equal whenever the real checksums are, and a merge may always take
// place all the same, so duplicates, coarse slots and older peers are covered.

// sumRules are what may be left out of the rule. That a loss makes checksums unknown is not among them:
// of three owners one recovers from both others, so the search would not miss it.
type sumRules struct {
	start  bool // a start makes the checksums unknown, not zero
	move   bool // so does a new epoch
	merged bool // they stay unknown until a round is recorded
	whole  bool // they reach up to the new horizon
}

var allSumRules = sumRules{true, true, true, true}

// A sumSearch says what a search with checksums includes. One of the upsets happens, once.
type sumSearch struct{ kept, restart, move bool }

type sumState struct {
	counted [searchOwners]uint8 // sets of writes
	unknown [searchOwners]bool
	upset   bool
}

func (s *sumState) forget(i int) { s.counted[i], s.unknown[i] = 0, true }

// checksumsEqual reports whether owner i may leave out its merge of owner j.
func (s *search) checksumsEqual(n *searchState, i, j int) bool {
	window := uint8(1)<<(n.horizon+1) - 1
	if !s.rules.sums.whole {
		window >>= 1
	}
	return s.sums.kept && !n.sums.unknown[i] && !n.sums.unknown[j] && n.recorded[i] == n.recorded[j] &&
		n.sums.counted[i]&window == n.sums.counted[j]&window
}

// recordChecksums ends a round for the checksums of owner i, and checks what its horizon claims: no owner
// holds a write behind it that another one lacks.
func (s *search) recordChecksums(n *searchState, i int) {
	if !s.sums.kept {
		return
	}
	n.sums.unknown[i] = false
	n.sums.counted[i] &^= 1<<(n.recorded[i]+1) - 1
	for j, w := range n.holds {
		for k, other := range n.holds {
			purged := other == 0 && w <= 2 && searchRecord(2).Gone(uint64(n.recorded[k])) && n.purged
			if w <= n.horizon && other < w && !purged && !n.lacking(j) && !n.lacking(k) {
				s.broken = fmt.Sprintf("owner %d lacks write %d behind the horizon: %+v", k, w, *n)
			}
		}
	}
}

// upset restarts an owner, or moves its place to a new one. Either ends the round.
func (s *search) upset(at searchState) {
	if at.sums.upset {
		return
	}
	at.sums.upset, at.step, at.void = true, 0, false
	for i := range searchOwners {
		if n := at; s.sums.restart {
			n.sums.counted[i], n.sums.unknown[i] = 0, s.rules.sums.start
			s.add(n)
		}
		if n := at; s.sums.move {
			s.stream(&n, i)
			s.add(n)
		}
	}
}

// stream replaces owner i by one that has copied from all old owners, which its checksums do not see.
func (s *search) stream(n *searchState, i int) {
	for j := range searchOwners {
		if s.judge(n, i, n.holds[j], replica.Exchanged) == replica.Take {
			s.join(n, i, n.holds[j])
		}
		if s.rules.sums.move {
			n.sums.forget(j)
		}
	}
	n.sums.counted[i] = 0
}

// TestSearchChecksums: a round that leaves out the merge of equal checksums proves its horizon all the same,
// across restarts, damage and moves, and each part of the rule is needed for that (I1, I3, I5).
func TestSearchChecksums(t *testing.T) {
	none := func(*sumRules) {}
	for _, tt := range []struct {
		name                  string
		holds                 bool
		writes, rounds, reads uint8
		restart, damage, move bool
		hints                 bool
		change                func(*sumRules)
	}{
		{name: "another put", holds: true, writes: 3, rounds: 2, change: none},
		{name: "a read", holds: true, writes: 2, rounds: 1, reads: 1, change: none},
		{name: "hints", holds: true, writes: 2, rounds: 1, hints: true, change: none},
		{name: "a restart", holds: true, writes: 2, rounds: 2, restart: true, change: none},
		{name: "damage", holds: true, writes: 2, rounds: 2, damage: true, change: none},
		{name: "a move", holds: true, writes: 2, rounds: 2, move: true, change: none},
		{name: "a start counts from zero", writes: 2, rounds: 1, restart: true, change: func(r *sumRules) { r.start = false }},
		{name: "a new owner counts from zero", writes: 2, rounds: 1, move: true, change: func(r *sumRules) { r.move = false }},
		{name: "closing makes checksums known", writes: 2, rounds: 1, restart: true, change: func(r *sumRules) { r.merged = false }},
		{name: "the last slot is left out", writes: 2, rounds: 1, change: func(r *sumRules) { r.whole = false }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.holds {
				longSearch(t)
			}
			s := search{rules: allRules, writes: tt.writes, rounds: tt.rounds, reads: tt.reads, damage: tt.damage, hints: tt.hints,
				sums: sumSearch{kept: true, restart: tt.restart, move: tt.move}, anyHurt: true}
			tt.change(&s.rules.sums)
			states := s.run(s.follow)
			t.Logf("%d states; %s", states, s.broken)
			require.Equal(t, tt.holds, s.broken == "", s.broken)
		})
	}
}
