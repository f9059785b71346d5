package sums

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// This file searches all states of the rule equal-reads, for one key with two writes at a coordinator and one other
// owner. Write w has the timestamp w+1, and sets of writes are bit masks.

const searchWrites = 2

// searchGuards are the conditions of the rule.
type searchGuards struct{ inFlight, overtaken, rechecked, promise, unknown bool }

type searchOwner struct {
	// A write is first begun, then visible to readers, and then completed. counted is what the checksum includes.
	begun, visible, completed, counted uint8
	horizon                            int
	version                            int
	unknown, hasRestarted, hasPromise  bool
}

type searchChecksum struct {
	counted          uint8
	horizon, version int
}

type searchState struct {
	owners [2]searchOwner
	// The coordinator takes its checksum and reads its record. The owner takes its checksum, and checks its promises.
	// Each then checks that its checksum is current.
	coordinatorStep, ownerStep int
	offered, compared          searchChecksum
	read                       uint8
	// wouldRead and wouldDoubt are what the owner would have answered to an ordinary read.
	wouldRead  uint8
	wouldDoubt bool
}

func (g searchGuards) take(o *searchOwner) (c searchChecksum, ok bool) {
	c = searchChecksum{o.counted, o.horizon, o.version}
	return c, !(g.inFlight && o.begun != o.completed) && !(g.unknown && o.unknown)
}

// ownerSteps returns the states after one step of a write, a ballot or a restart at owner i.
func ownerSteps(s searchState, i int) (next []searchState) {
	step := func(change func(o *searchOwner)) {
		after := s
		change(&after.owners[i])
		next = append(next, after)
	}
	o := s.owners[i]
	for w := range searchWrites {
		switch bit := uint8(1) << w; {
		case o.begun&bit == 0 && w >= o.horizon:
			step(func(o *searchOwner) { o.begun, o.version = o.begun|bit, o.version+1 })
		case o.begun&^o.visible&bit != 0:
			step(func(o *searchOwner) { o.visible |= bit })
		case o.visible&^o.completed&bit != 0:
			step(func(o *searchOwner) { o.completed, o.counted = o.completed|bit, o.counted|bit })
		}
	}
	// A ballot stays open until the last write, which is its proposal, is stored.
	if isOpen := o.completed>>(searchWrites-1) == 0; o.hasPromise != isOpen {
		step(func(o *searchOwner) { o.hasPromise = isOpen })
	}
	isReading := (i == 0 && s.coordinatorStep > 0) || (i == 1 && s.ownerStep > 0 && s.ownerStep < 3)
	if !o.hasRestarted && !isReading {
		step(func(o *searchOwner) {
			o.begun, o.completed, o.counted = o.visible, o.visible, 0
			o.unknown, o.hasRestarted = true, true
		})
	}
	// A round has proved that both owners have the same writes up to the horizon, and all that a checksum omits.
	other := s.owners[1-i]
	for horizon := o.horizon + 1; horizon <= searchWrites; horizon++ {
		below := uint8(1)<<horizon - 1
		omitted := o.completed &^ o.counted
		if o.completed&other.completed&below == below && omitted&^other.completed == 0 {
			step(func(o *searchOwner) {
				o.horizon, o.version = horizon, o.version+1
				o.counted &^= below
				o.unknown = false
			})
		}
	}
	return next
}

// readSteps returns the states after one step of the read. A read that falls back to an ordinary one has none.
func (g searchGuards) readSteps(s searchState) (next []searchState) {
	coordinator, owner := &s.owners[0], &s.owners[1]
	after := s
	after.coordinatorStep++
	ok := false
	switch s.coordinatorStep {
	case 0:
		after.offered, ok = g.take(coordinator)
	case 1:
		after.read = coordinator.visible
		ok = true
	case 2:
		ok = s.ownerStep == 3 && (!g.overtaken || coordinator.version == s.offered.version)
	}
	if ok {
		next = append(next, after)
	}

	after = s
	after.ownerStep++
	ok = false
	switch s.ownerStep {
	case 0:
		after.compared, ok = g.take(owner)
		isEqual := after.compared.counted == s.offered.counted && after.compared.horizon == s.offered.horizon
		ok = ok && isEqual && s.coordinatorStep > 0
	case 1:
		after.wouldRead, after.wouldDoubt = owner.visible, owner.hasPromise
		ok = !g.promise || !owner.hasPromise
	case 2:
		ok = !g.rechecked || owner.version == s.compared.version
	}
	if ok {
		next = append(next, after)
	}
	return next
}

// search returns a state in which "equal" differs from an ordinary answer, if there is one.
func (g searchGuards) search() (violation string, states, equalAnswers int) {
	seen := map[searchState]bool{{}: true}
	for queue := []searchState{{}}; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		if s.coordinatorStep == 3 {
			if s.read != s.wouldRead || s.wouldDoubt {
				return fmt.Sprintf("%+v", s), len(seen), equalAnswers
			}
			equalAnswers++
			continue
		}
		for _, next := range append(append(g.readSteps(s), ownerSteps(s, 0)...), ownerSteps(s, 1)...) {
			if !seen[next] {
				seen[next] = true
				queue = append(queue, next)
			}
		}
	}
	return "", len(seen), equalAnswers
}

func TestSearchEqualReads(t *testing.T) {
	all := searchGuards{true, true, true, true, true}
	violation, states, equalAnswers := all.search()
	require.Empty(t, violation)
	require.Positive(t, equalAnswers)
	t.Logf("%d states, of which %d end with equal", states, equalAnswers)

	for name, remove := range map[string]func(*searchGuards){
		"writes in flight":              func(g *searchGuards) { g.inFlight = false },
		"writes during the own read":    func(g *searchGuards) { g.overtaken = false },
		"writes during the comparison":  func(g *searchGuards) { g.rechecked = false },
		"open ballots":                  func(g *searchGuards) { g.promise = false },
		"checksums that a restart lost": func(g *searchGuards) { g.unknown = false },
	} {
		weaker := all
		remove(&weaker)
		violation, _, _ := weaker.search()
		require.NotEmpty(t, violation, name)
	}
}
