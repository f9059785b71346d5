package topology

import (
	"math/bits"
)

// A ballot orders the attempts to decide one epoch. The UID of the proposer makes it
// unique; the zero ballot is below all.
type ballot struct{ round, uid uint64 }

func (b ballot) less(o ballot) bool {
	return b.round < o.round || (b.round == o.round && b.uid < o.uid)
}

// An acceptor is one member's vote on one epoch (Lamport, "Paxos Made Simple",
// section 2.2). All of it must be durable before an answer that reflects it is sent:
// an acceptor that forgets can decide an epoch twice.
type acceptor struct {
	promised ballot // refuses what is below
	accepted ballot // zero: nothing accepted. Invariant: accepted <= promised
	value    []byte // what was accepted
}

// prepare answers phase 1. After true, accepted and value are to be told to the proposer.
func (a *acceptor) prepare(b ballot) bool {
	if b.less(a.promised) {
		return false
	}
	a.promised = b
	return true
}

// accept answers phase 2. It keeps v.
func (a *acceptor) accept(b ballot, v []byte) bool {
	if b.less(a.promised) {
		return false
	}
	a.promised = b
	a.accepted = b
	a.value = v
	return true
}

// A proposer is one attempt, under one ballot, to decide an epoch among n members.
// It is volatile: after a restart the next attempt has a higher ballot, which follows
// from the promise to oneself that precedes every attempt.
//
//	preparing --enough promises--> accepting --majority accepted--> chosen
type proposer struct {
	ballot           ballot
	n                int
	needsAllPromises bool // an own value needs the promise of every member, not of a majority
	promised         bitSet
	accepted         bitSet
	best             ballot // highest ballot that a promise reported as accepted
	bestValue        []byte
	value            []byte // what is proposed; nil while preparing
}

// recordPromise counts a promise and what it reports as accepted before.
func (p *proposer) recordPromise(from int, accepted ballot, value []byte) {
	p.promised = p.promised.with(from)
	if p.best.less(accepted) {
		p.best = accepted
		p.bestValue = value
	}
}

// readyToPropose reports whether a value may be proposed, and the value it has to be; nil
// leaves the choice to the proposer.
//
// An earlier value is never dropped, and needs a majority only: whoever proposed it
// first had the promises it takes, and those hold until the epoch is known.
func (p *proposer) readyToPropose() (required []byte, ok bool) {
	switch {
	case p.value != nil || p.promised.len() <= p.n/2:
		return nil, false
	case p.best != ballot{}:
		return p.bestValue, true
	default:
		return nil, !p.needsAllPromises || p.promised.len() == p.n
	}
}

// recordAccepted counts an acceptance and reports whether the value is chosen.
func (p *proposer) recordAccepted(from int) bool {
	if p.value == nil {
		return false
	}
	p.accepted = p.accepted.with(from)
	return p.accepted.len() > p.n/2
}

// hasAnswered reports whether the member needs no reminder in this phase.
func (p *proposer) hasAnswered(i int) bool {
	if p.value == nil {
		return p.promised.has(i)
	}
	return p.accepted.has(i)
}

// A bitSet of small numbers.
type bitSet []uint64

func (s bitSet) has(i int) bool { return i/64 < len(s) && s[i/64]>>(i%64)&1 == 1 }

func (s bitSet) with(i int) bitSet {
	for i/64 >= len(s) {
		s = append(s, 0)
	}
	s[i/64] |= 1 << (i % 64)
	return s
}

func (s bitSet) len() (n int) {
	for _, w := range s {
		n += bits.OnesCount64(w)
	}
	return n
}
