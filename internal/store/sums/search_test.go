package sums

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// This file searches all states of the rule equal-reads, for two owners of a partition with two keys. The key that is read
// has two writes, and the other key has one between them. Write w has the timestamp w+1, and sets of writes are bit masks.

const (
	searchWrites     = 3
	writesOfKey      = 0b101
	writeOfOtherKey  = 0b010
	lastWriteOfKey   = 0b100
	stepsOfEachOwner = 3
)

// searchGuards are the conditions of the rule.
type searchGuards struct {
	// withoutCopy makes a third node the coordinator, which compares the checksums once both owners have answered.
	withoutCopy                                                 bool
	inFlight, overtaken, rechecked, promise, unknown, age, same bool
}

type searchOwner struct {
	// A write is first begun, then visible to readers, and then completed. counted is what the checksum includes.
	begun, visible, completed, counted uint8
	horizon                            uint8
	unknown, hasRestarted              bool
	// becameKnown is set if the checksum became known after the other owner's was taken, and thus during the read.
	becameKnown bool

	// step counts the owner's steps in the read. It takes its checksum, looks at the key, and checks that the checksum is
	// current.
	step  uint8
	taken searchChecksum
	// changed is set if a write of the key has begun, or the horizon has advanced, since the checksum was taken.
	changed bool
	// record is what the first owner has read, or what the second would have answered to an ordinary read.
	record uint8
}

type searchChecksum struct{ counted, horizon uint8 }

type searchState struct {
	// The first owner reads its record, and the second answers "equal".
	owners [2]searchOwner
	// hasPromise is set while the second owner has an open ballot, and wouldDoubt if an ordinary answer would have said so.
	hasPromise, wouldDoubt bool
}

func (o *searchOwner) isReading() bool { return o.step > 0 && o.step < stepsOfEachOwner }

// ownerSteps appends the states after one step of a write, a restart or a round at owner i.
func ownerSteps(next []searchState, s searchState, i int) []searchState {
	step := func(change func(o *searchOwner)) {
		after := s
		change(&after.owners[i])
		next = append(next, after)
	}
	o := s.owners[i]
	for w := range uint8(searchWrites) {
		switch bit := uint8(1) << w; {
		case o.begun&bit == 0 && w >= o.horizon && bit == writeOfOtherKey:
			// The read sees nothing of this write but its checksum, so one step is enough.
			step(func(o *searchOwner) {
				o.begun, o.visible, o.completed, o.counted = o.begun|bit, o.visible|bit, o.completed|bit, o.counted|bit
			})
		case o.begun&bit == 0 && w >= o.horizon:
			step(func(o *searchOwner) { o.begun, o.changed = o.begun|bit, o.isReading() })
		case o.begun&^o.visible&bit != 0:
			step(func(o *searchOwner) { o.visible |= bit })
		case o.visible&^o.completed&bit != 0:
			step(func(o *searchOwner) { o.completed, o.counted = o.completed|bit, o.counted|bit })
		}
	}
	if !o.hasRestarted && !o.isReading() {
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
				o.horizon, o.changed = horizon, o.isReading()
				o.counted &^= below
				o.becameKnown = o.becameKnown || (o.unknown && o.step == 0 && other.step > 0)
				o.unknown = false
			})
		}
	}
	return next
}

// ballotStep appends the state after a ballot begins or ends. It stays open until its proposal, the last write, is stored.
func ballotStep(next []searchState, s searchState) []searchState {
	isOpen := s.owners[1].completed&lastWriteOfKey == 0
	if s.hasPromise == isOpen {
		return next
	}
	s.hasPromise = isOpen
	return append(next, s)
}

// readStep appends the state after owner i's next step in the read. A read that falls back to an ordinary one has none.
func (g searchGuards) readStep(next []searchState, s searchState, i int) []searchState {
	o, other := &s.owners[i], &s.owners[1-i]
	ok := false
	switch o.step {
	case 0:
		o.taken = searchChecksum{o.counted, o.horizon}
		isInFlight := (o.begun^o.completed)&writesOfKey != 0
		ok = !(g.inFlight && isInFlight) && !(g.unknown && o.unknown)
		if other.step > 0 {
			// A read whose checksums differ can only fall back, so the search need not follow it to the comparison.
			ok = ok && !(g.same && o.taken != other.taken)
		} else if !g.withoutCopy {
			// The second owner waits for the coordinator's checksum.
			ok = ok && i == 0
		}
		if g.withoutCopy && g.age && o.becameKnown {
			ok = false
		}
		o.becameKnown = false
	case 1:
		o.record = o.visible & writesOfKey
		ok = true
		if i == 1 {
			s.wouldDoubt = s.hasPromise
			ok = !g.promise || !s.hasPromise
		}
	case 2:
		if i == 0 {
			// Only a coordinator can put off this check until the second owner has answered.
			isDue := g.withoutCopy || other.step == stepsOfEachOwner
			ok = isDue && !(g.overtaken && o.changed)
		} else {
			ok = !(g.rechecked && o.changed)
		}
		o.changed = false
	}
	if !ok {
		return next
	}
	o.step++
	return append(next, s)
}

type searchResult struct {
	// violation describes a state in which "equal" differs from an ordinary answer, if there is one.
	violation            string
	states, equalAnswers int
	// besideOtherKey counts the answers that were accepted although the other key was written during the read.
	besideOtherKey int
}

func (g searchGuards) search() (r searchResult) {
	seen := map[searchState]bool{{}: true}
	var next []searchState
	for queue := []searchState{{}}; len(queue) > 0; queue = queue[1:] {
		s := queue[0]
		r.states++
		if first, second := s.owners[0], s.owners[1]; first.step == stepsOfEachOwner && second.step == stepsOfEachOwner {
			if first.record != second.record || s.wouldDoubt {
				r.violation = fmt.Sprintf("%+v", s)
				return r
			}
			r.equalAnswers++
			if first.counted&^first.taken.counted == writeOfOtherKey {
				r.besideOtherKey++
			}
			continue
		}
		next = ballotStep(next[:0], s)
		for i := range s.owners {
			next = g.readStep(next, s, i)
			next = ownerSteps(next, s, i)
		}
		for _, n := range next {
			if !seen[n] {
				seen[n] = true
				queue = append(queue, n)
			}
		}
	}
	return r
}

func TestSearchEqualReads(t *testing.T) {
	for _, withoutCopy := range []bool{false, true} {
		t.Run(fmt.Sprint("withoutCopy=", withoutCopy), func(t *testing.T) {
			all := searchGuards{withoutCopy, true, true, true, true, true, true, true}
			r := all.search()
			require.Empty(t, r.violation)
			require.Positive(t, r.besideOtherKey)
			t.Logf("%d states, of which %d end with equal", r.states, r.equalAnswers)

			removals := map[string]func(*searchGuards){
				"writes in flight":              func(g *searchGuards) { g.inFlight = false },
				"writes during the first read":  func(g *searchGuards) { g.overtaken = false },
				"writes during the comparison":  func(g *searchGuards) { g.rechecked = false },
				"open ballots":                  func(g *searchGuards) { g.promise = false },
				"checksums that a restart lost": func(g *searchGuards) { g.unknown = false },
				"different checksums":           func(g *searchGuards) { g.same = false },
			}
			if withoutCopy {
				removals["checksums that became known during the read"] = func(g *searchGuards) { g.age = false }
			}
			for name, remove := range removals {
				weaker := all
				remove(&weaker)
				require.NotEmpty(t, weaker.search().violation, name)
			}
		})
	}
}
