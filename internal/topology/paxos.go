package topology

import (
	"math/bits"
)

// A ballot is a Paxos proposal number. The proposer's UID makes it unique. The zero ballot is lower than all
// others.
type ballot struct{ round, uid uint64 }

func (b ballot) less(o ballot) bool {
	return b.round < o.round || (b.round == o.round && b.uid < o.uid)
}

// An acceptor is a member's Paxos acceptor state for the next epoch (Lamport, "Paxos Made Simple", section 2.2).
// The state must be durable before a reply that reflects it is sent. Otherwise a restart could let two different
// epochs with the same number be chosen.
type acceptor struct {
	// promised is the highest ballot promised. Lower ballots are rejected.
	promised ballot
	// accepted is the ballot of the accepted value, or zero. It never exceeds promised.
	accepted ballot
	// value is the accepted epoch, encoded.
	value []byte
}

// prepare handles Paxos phase 1 and reports whether b was promised. If so, the caller must send a.accepted and
// a.value to the proposer.
func (a *acceptor) prepare(b ballot) bool {
	if b.less(a.promised) {
		return false
	}
	a.promised = b
	return true
}

// accept handles phase 2 and reports whether v was accepted. It retains v.
func (a *acceptor) accept(b ballot, v []byte) bool {
	if b.less(a.promised) {
		return false
	}
	a.promised = b
	a.accepted = b
	a.value = v
	return true
}

// A proposer is the Paxos proposer state for one ballot. It need not be persisted. A node durably promises each of
// its own ballots first, which keeps it from reusing a ballot after a restart.
//
//	preparing --enough promises--> accepting --majority accepted--> chosen
type proposer struct {
	ballot     ballot
	voterCount int
	// needsAllPromises is set if proposing a new value requires a promise from every voter, not just a majority.
	needsAllPromises bool
	promised         bitSet
	accepted         bitSet
	// highestAccepted is the highest accepted ballot that any promise has reported.
	highestAccepted      ballot
	highestAcceptedValue []byte
	// value is the proposed value. It is nil during phase 1.
	value []byte
}

// recordPromise counts a member's promise, along with the ballot and value that the member last accepted.
func (p *proposer) recordPromise(from int, accepted ballot, value []byte) {
	p.promised = p.promised.with(from)
	if p.highestAccepted.less(accepted) {
		p.highestAccepted = accepted
		p.highestAcceptedValue = value
	}
}

// readyToPropose reports whether phase 2 may start, and returns the value that must be proposed. A nil value leaves
// the choice to the proposer.
//
// If needsAllPromises is set, a new value needs a promise from every voter. A value that a voter has already
// accepted needs only a majority. Its original proposer has collected all the promises that it needed, and those
// remain in force until the epoch is decided.
func (p *proposer) readyToPropose() (requiredValue []byte, ok bool) {
	switch {
	case p.value != nil || p.promised.len() <= p.voterCount/2:
		return nil, false
	case p.highestAccepted != ballot{}:
		return p.highestAcceptedValue, true
	default:
		return nil, !p.needsAllPromises || p.promised.len() == p.voterCount
	}
}

// recordAccepted counts a member's acceptance and reports whether the value is now chosen.
func (p *proposer) recordAccepted(from int) (isChosen bool) {
	if p.value == nil {
		return false
	}
	p.accepted = p.accepted.with(from)
	return p.accepted.len() > p.voterCount/2
}

// hasAnswered reports whether member i has answered in the current phase.
func (p *proposer) hasAnswered(i int) bool {
	if p.value == nil {
		return p.promised.has(i)
	}
	return p.accepted.has(i)
}

// A bitSet is a set of small non-negative integers.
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
