package replica_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// The search below walks through all states of one counter at its owners while they start
// anew, rounds go on, messages are late and one owner loses data, with what is decided by
// the code of this package and of crdt. Each count adds a power of two, so the value shows
// which were counted, and how often.

// endedRules are what may be left out of the rules about who takes over what.
type endedRules struct {
	one     bool // one owner does, for each horizon
	open    bool // until it closes again
	current bool // not what owners count with at present
	below   bool // nor actors that began after it closed
	merge   bool // a round merges before it records
	closes  bool // and what was on its way then is refused
	above   bool // owners take part when the horizon is above what their former actors did
}

const (
	endedOwners = 3 // at most
	endedAdds   = 4 // at most
)

// A countState is what an owner, or a message, has of the counter, and which counts it
// must show.
type countState struct {
	state string
	seen  uint8
	stamp uint8 // of the write that made it
}

// A countOwner is an owner of the counter.
type countOwner struct {
	countState
	before           countState // the write before
	actor, former    uint8      // and a stamp that no write of an earlier one is above
	closed, recorded uint8
	ended            [endedOwners]uint8 // what the last round told; 0: nothing
	endedAt          uint8
	takesPart        bool // in the round that is on its way
}

// An endedState is all of them, and what is on its way.
type endedState struct {
	owners         [endedOwners]countOwner
	clock, actors  uint8
	adds, restarts uint8
	sent           [endedAdds]countState
	pending        [endedAdds]uint8 // owners
	step, horizon  uint8            // of the round; step 0: there is none
	told           [endedOwners]uint8
	rounds         uint8
	hurt, lacking  uint8 // the owner that lost data, from 1
	asOf           uint8
}

type endedSearch struct {
	walk[endedState]
	rules                           endedRules
	owners                          int
	adds, restarts, rounds, damages uint8
	// away: an owner that lost data gets well without the others of this search, from those
	// that know no more than it has; and a horizon lies behind the clock.
	away bool
}

func decodeState(s string) crdt.State {
	if s == "" {
		return crdt.State{}
	}
	state, err := crdt.Decode([]byte(s))
	if err != nil {
		panic(err)
	}
	return state
}

func encodeState(s crdt.State) string {
	if s.Kind() == 0 {
		return ""
	}
	return string(s.Append(nil))
}

// merge has owner i join what somebody else has, or had.
func (s *endedSearch) merge(n *endedState, i int, c countState) {
	o := &n.owners[i]
	merged, err := decodeState(o.state).Merge(decodeState(c.state))
	if err != nil {
		panic(err)
	}
	o.state, o.seen, o.stamp = encodeState(merged), o.seen|c.seen, max(o.stamp, c.stamp)
}

func (s *endedSearch) add(n endedState) {
	for i := range s.owners {
		o := &n.owners[i]
		if count, err := decodeState(o.state).Count(); err != nil || count != int64(o.seen) {
			s.broken = fmt.Sprintf("owner %d counts %b, %v, and has seen %b: %q", i, count, err, o.seen, fmt.Sprintf("%+v", n))
		}
		for k := range n.pending {
			if s.late(o, n.sent[k]) {
				n.pending[k] &^= 1 << i
			}
		}
	}
	for k := range n.pending {
		if n.pending[k] == 0 {
			n.sent[k] = countState{}
		}
	}
	if s.damages == n.hurt || n.hurt != 0 {
		for i := range n.owners {
			n.owners[i].before = countState{}
		}
	}
	s.walk.add(n)
}

// late reports whether an owner refuses a write that comes now.
func (s *endedSearch) late(o *countOwner, c countState) bool {
	h := replica.Horizon{Closed: uint64(o.closed), Recorded: uint64(o.recorded)}
	d := vclock.Dot{Stamp: uint64(c.stamp), Actor: 1}
	return c.stamp == 0 || s.rules.closes && h.Judge(replica.Fresh, d, d, false) == replica.Refuse
}

func (s *endedSearch) follow(at endedState) {
	if at.actors == 0 { // the first state
		for i := range s.owners {
			at.actors++
			at.owners[i].actor = at.actors
		}
		s.add(at)
		return
	}
	for i := range s.owners {
		for k := range at.pending {
			if at.pending[k]>>i&1 == 1 {
				n := at
				n.pending[k] &^= 1 << i
				s.merge(&n, i, n.sent[k])
				s.add(n)
			}
		}
		if int(at.lacking) == i+1 {
			continue
		}
		if at.adds < s.adds {
			s.count(at, i)
		}
		if at.restarts < s.restarts {
			n := at
			n.restarts++
			s.begin(&n, i)
			s.add(n)
		}
		if at.hurt == 0 && s.damages > 0 && at.owners[i].before != at.owners[i].countState {
			s.hurtOwner(at, i)
		}
		for j := range s.owners {
			if i != j && int(at.lacking) != j+1 && at.step == 0 {
				n := at
				s.merge(&n, i, n.owners[j].countState)
				s.add(n)
			}
		}
	}
	if at.lacking != 0 {
		s.recoverOwner(at)
	}
	s.round(at)
}

// begin gives owner i a new actor: it knows of no round any more.
func (s *endedSearch) begin(n *endedState, i int) {
	n.actors++
	o := &n.owners[i]
	o.actor, o.former, o.takesPart, o.ended, o.endedAt = n.actors, n.clock, false, [endedOwners]uint8{}, 0
}

// count has owner i count once more, and send that to the others.
func (s *endedSearch) count(at endedState, i int) {
	n := at
	o := &n.owners[i]
	n.clock++
	e := replica.Ended{Horizon: uint64(o.endedAt)}
	for _, a := range o.ended[:s.owners] {
		if s.rules.current {
			e.Current = append(e.Current, uint64(a))
		}
	}
	if !s.rules.below {
		e.Horizon = 1 << 62
	}
	var ended func(vclock.Dot) bool
	open := e.Open(replica.Horizon{Closed: uint64(o.closed), Recorded: uint64(o.recorded)}) || !s.rules.open || !s.rules.below
	if o.endedAt > 0 && open && (int(o.endedAt)%s.owners == i || !s.rules.one) {
		ended = e.Has
	}
	state, err := decodeState(o.state).TakeOver(crdt.Mutation{Kind: crdt.CounterKind, Delta: 1 << n.adds}, vclock.Dot{Stamp: uint64(n.clock), Actor: uint64(o.actor)}, ended)
	if err != nil {
		panic(err)
	}
	o.before = o.countState
	o.countState = countState{encodeState(state), o.seen | 1<<n.adds, n.clock}
	n.sent[n.adds], n.pending[n.adds] = o.countState, (1<<s.owners-1)&^(1<<i)
	n.adds++
	s.add(n)
}

// hurtOwner has owner i lose its newest write.
func (s *endedSearch) hurtOwner(at endedState, i int) {
	n := at
	n.hurt, n.lacking, n.asOf = uint8(i+1), uint8(i+1), n.clock
	n.owners[i].countState, n.owners[i].recorded = n.owners[i].before, 0
	s.begin(&n, i)
	s.add(n)
}

// recoverOwner has the others close up to what may have been lost, and the owner merge with
// them.
func (s *endedSearch) recoverOwner(at endedState) {
	n := at
	i := int(n.lacking) - 1
	o := &n.owners[i]
	o.recorded = 255
	if s.away {
		o.recorded = 0
	}
	for j := range s.owners {
		if j != i && !s.away {
			n.owners[j].closed = max(n.owners[j].closed, n.asOf)
			o.recorded = min(o.recorded, n.owners[j].recorded)
			s.merge(&n, i, n.owners[j].countState)
		}
	}
	o.closed, n.lacking = max(o.closed, n.asOf), 0
	s.add(n)
}

// round has a round go on by one step, as search.round does.
func (s *endedSearch) round(at endedState) {
	n := at
	merges := s.owners * (s.owners - 1)
	k := int(at.step) - 1
	i := k
	if k >= s.owners {
		if i = (k - s.owners) / (s.owners - 1); k >= s.owners+merges {
			i = k - s.owners - merges
		}
	}
	switch {
	case k < 0 && (at.rounds == s.rounds || at.clock == 0 || at.lacking != 0):
		return
	case k < 0:
		n.rounds++
		n.horizon = at.clock
		if s.away {
			n.horizon--
		}
	case at.lacking != 0, k >= s.owners && !at.owners[i].takesPart: // an owner knows nothing of it any more
		n.end()
		s.add(n)
		return
	case k < s.owners:
		n.owners[i].closed = max(n.owners[i].closed, n.horizon)
		n.owners[i].takesPart = true
		if !s.rules.above || n.horizon >= n.owners[i].former {
			n.told[i] = n.owners[i].actor
		}
	case k < s.owners+merges:
		j := (i + 1 + (k-s.owners)%(s.owners-1)) % s.owners
		if s.rules.merge {
			s.merge(&n, i, n.owners[j].countState)
		}
	default:
		o := &n.owners[i]
		o.recorded = max(o.recorded, n.horizon)
		if !slices.Contains(n.told[:s.owners], 0) {
			o.endedAt, o.ended = n.horizon, n.told
		}
	}
	if n.step = (n.step + 1) % uint8(2*s.owners+merges+1); n.step == 0 {
		n.end()
	}
	s.add(n)
}

// end ends the round.
func (n *endedState) end() {
	n.step, n.horizon, n.told = 0, 0, [endedOwners]uint8{}
	for i := range n.owners {
		n.owners[i].takesPart = false
	}
}

// TestSearchEnded: in no state does an owner of a counter show a count twice, or not at all,
// that it has heard of, though owners take over what ended actors have counted; and each
// rule is needed for that. Two owners, under KVTEST_SIZE=torture three.
func TestSearchEnded(t *testing.T) {
	if !effort.IsTortureRun() {
		t.Skip("half a minute; runs with KVTEST_SIZE=torture")
	}
	for _, tt := range []struct {
		name                            string
		holds                           bool
		owners                          int
		adds, restarts, rounds, damages uint8
		change                          func(*endedRules)
		away                            bool
	}{
		{"all rules", true, 2, 4, 1, 2, 0, func(*endedRules) {}, false},
		{"damage", true, 2, 4, 0, 1, 1, func(*endedRules) {}, false},
		{"all owners take over", false, 2, 3, 1, 1, 0, func(r *endedRules) { r.one = false }, false},
		{"for ever", false, 2, 4, 1, 2, 0, func(r *endedRules) { r.open = false }, false},
		{"present actors", false, 2, 3, 0, 1, 0, func(r *endedRules) { r.current = false }, false},
		{"later actors", false, 2, 4, 1, 1, 0, func(r *endedRules) { r.below = false }, false},
		{"no merge", false, 2, 4, 1, 1, 0, func(r *endedRules) { r.merge = false }, false},
		{"damage and restart", true, 2, 3, 1, 2, 1, func(*endedRules) {}, false},
		{"what is on its way is taken after damage", false, 2, 4, 0, 1, 1, func(r *endedRules) { r.closes = false }, false},
		{"damage while another one is away", true, 2, 4, 0, 1, 1, func(*endedRules) {}, true},
		{"horizons below what was lost", false, 2, 4, 0, 1, 1, func(r *endedRules) { r.above = false }, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			rules := endedRules{true, true, true, true, true, true, true}
			tt.change(&rules)
			s := endedSearch{rules: rules, owners: tt.owners, adds: tt.adds, restarts: tt.restarts, rounds: tt.rounds, damages: tt.damages, away: tt.away}
			if effort.IsTortureRun() && tt.holds && !tt.away {
				s.owners, s.adds = 3, 3
			}
			states := s.run(s.follow)
			t.Logf("%d states; %s", states, s.broken)
			require.Equal(t, tt.holds, s.broken == "", s.broken)
		})
	}
}
