//go:build system || invariants

package scaletest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/topology"
)

// A search visits every state that one key can reach in a scenario. What a member does with a
// request or an epoch is a model of packages store and move, in which each step is atomic.
//
// The search follows a single write. Records only grow by merging, so a member either has that write (or a later
// write) or does not. Calls run one at a time, in any epoch so far, and may be abandoned at any point. A concurrent
// call could only replicate the write further.
type search struct {
	scenario
	t       *testing.T
	without rule
	epochs  []*epoch
	byName  map[string]uint16

	states  []state
	parents []int32
	seen    map[state]struct{}
	at      int             // the state that is being expanded
	ends    map[string]bool // the final owner sets reached with state.due set
	miss    string          // the trace of a read that missed the write
}

type kind uint8

const (
	idle kind = iota
	writing
	reading
	repairing
	kinds
)

type call struct {
	epoch    uint16
	kind     kind
	answered set
}

type state struct {
	newest uint16
	knows  [len(letters)]uint16
	call   call
	found  set // the members that returned the write to the current read

	has      set
	asked    [len(letters)]uint8 // how many sources each streamer has asked
	fetched  set                 // streamers that got the write, and have not stored it yet
	received set

	due      bool // the write was acknowledged, or a read has returned it
	returned bool // a read returned the write; tracked only if a rule is disabled
}

func explore(t *testing.T, sc scenario, without rule) *search {
	s := &search{scenario: sc, t: t, without: without, byName: map[string]uint16{}, seen: map[state]struct{}{}, ends: map[string]bool{}}
	var members []topology.Member
	for _, id := range sc.owners {
		members = append(members, named(string(id)))
	}
	e := founded(t, 1, len(members), members)
	for _, w := range sc.first {
		var err error
		e, err = w(e)
		require.NoError(t, err)
	}
	s.add(&epoch{}, e, 0)
	for s.reach(state{}); s.at < len(s.states) && s.miss == ""; s.at++ {
		s.expand(s.states[s.at])
	}
	return s
}

func (s *search) reach(st state) {
	if _, ok := s.seen[st]; !ok {
		s.seen[st] = struct{}{}
		s.states, s.parents = append(s.states, st), append(s.parents, int32(s.at))
	}
}

func (s *search) expand(st state) {
	newest := s.epochs[st.newest]
	if st.due && st.call.kind == idle && newest.wishes == len(s.later) && newest.Settled() {
		s.ends[newest.owners.String()] = true
	}
	s.agree(st)
	s.beginCall(st)
	for m := range len(s.epochs[0].Members) {
		for _, e := range newest.chain[len(s.epochs[st.knows[m]].chain):] {
			s.reach(s.learn(st, m, e))
		}
		s.stream(st, m)
		s.answer(st, m)
	}
}

// agree makes the next epoch. Members that lag do not answer, and may be taken for dead.
func (s *search) agree(st state) {
	var survey cause
	for m, e := range st.knows {
		if e == st.newest || s.without == commitOnWord {
			survey.answered |= 1 << m
			survey.lacking |= 1 << m & s.epochs[e].streamers &^ st.received
		}
	}
	if s.without == awaitStreaming {
		survey.lacking = 0
	}
	gloomy, newest := survey, s.epochs[st.newest]
	gloomy.dead = ^survey.answered
	for _, c := range []cause{{wish: true}, survey, gloomy} {
		if st.newest = s.after(newest, c); st.newest != 0 {
			s.reach(st)
		}
	}
}

// learn advances member m directly to epoch e, if e is newer. Leftover data is dropped immediately.
func (s *search) learn(st state, m int, e uint16) state {
	old, next := s.epochs[st.knows[m]], s.epochs[e]
	if next.Number <= old.Number {
		return st
	}
	if old.move == 0 || old.move != next.move {
		st.received &^= 1 << m
		st.has &^= 1 << m &^ next.owners
	}
	st.knows[m], st.asked[m], st.fetched = e, 0, st.fetched&^(1<<m)
	return st
}

// admits reports whether member m serves a request of epoch e.
func (s *search) admits(st state, m int, e uint16) bool {
	own := s.epochs[st.knows[m]]
	return own.holders.has(m) && (s.epochs[e].Number >= own.Ring.Changed(0) || s.without == fence)
}

// stream makes member m fetch from its next source. After the last source, m stores what it fetched.
func (s *search) stream(st state, m int) {
	e := s.epochs[st.knows[m]]
	if !e.streamers.has(m) || st.received.has(m) {
		return
	}
	if len(e.sources) == 0 {
		st.received |= 1 << m
		s.reach(st)
		return
	}
	source := e.sources[st.asked[m]]
	if s.without != sourceEnters {
		st = s.learn(st, source, st.knows[m])
	}
	if !s.admits(st, source, st.knows[m]) {
		return
	}
	if st.has.has(source) {
		st.fetched |= 1 << m
	}
	if st.asked[m]++; int(st.asked[m]) == len(e.sources) {
		st.has, st.received = st.has|st.fetched&(1<<m), st.received|1<<m
		st.asked[m], st.fetched = 0, st.fetched&^(1<<m)
	} else if s.atomicStreaming {
		s.stream(st, m)
		return
	}
	s.reach(st)
}

// beginCall abandons the current call if there is one. Otherwise it starts each possible call, with its first
// answer.
func (s *search) beginCall(st state) {
	if st.call.kind != idle {
		st.call, st.found = call{}, 0
		s.reach(st)
		return
	}
	for _, e := range s.epochs[st.newest].chain {
		for m := range letters {
			st.call = call{epoch: e, kind: reading}
			s.answer(st, m)
			if st.call.kind = writing; !st.due {
				s.answer(st, m)
			}
		}
	}
}

// answer makes member m serve the current call.
func (s *search) answer(st state, m int) {
	e := s.epochs[st.call.epoch]
	if st.call.kind == idle || !e.holders.has(m) || st.call.answered.has(m) {
		return
	}
	if st = s.learn(st, m, st.call.epoch); !s.admits(st, m, st.call.epoch) {
		return
	}
	if st.call.answered |= 1 << m; st.call.kind != reading {
		st.has |= 1 << m
	} else {
		switch st.found |= st.has & (1 << m); {
		case st.due && st.found != 0, !st.due && st.has == 0:
			return // this read can do no harm
		case !e.enough[reading][st.call.answered]:
		case st.due:
			s.miss = s.trace(st)
			return
		case st.found == 0:
			return
		default:
			st.call.kind, st.call.answered, st.found = repairing, st.found, 0
			if e.enough[repairing] == e.enough[writing] {
				st.call.kind = writing // The read repair now behaves exactly like a write.
			}
		}
	}
	if e.enough[st.call.kind][st.call.answered] {
		st.due, st.returned, st.call = true, st.call.kind == repairing, call{}
	}
	s.reach(st)
}

func (s *search) trace(last state) string {
	lines := []string{s.describe(last)}
	for i := s.at; i > 0; i = int(s.parents[i]) {
		lines = append(lines, s.describe(s.states[i]))
	}
	slices.Reverse(lines)
	return strings.Join(lines, "\n")
}

func (s *search) describe(st state) string {
	e := s.epochs[st.newest]
	var knows []uint64
	for _, id := range st.knows[:len(s.epochs[0].Members)] {
		knows = append(knows, s.epochs[id].Number)
	}
	line := fmt.Sprintf("epoch %d, %v to %v; members in %v; write at [%v], due %t, returned %t; asked %v, received [%v]",
		e.Number, e.owners, setOf(e.Epoch, e.Target().Owners(0)), knows, st.has, st.due, st.returned, st.asked[:len(knows)], st.received)
	if c := st.call; c.kind != idle {
		line += fmt.Sprintf("; %s of epoch %d answered by %v", [...]string{writing: "write", reading: "read", repairing: "read repair"}[c.kind], s.epochs[c.epoch].Number, c.answered)
	}
	return line
}
