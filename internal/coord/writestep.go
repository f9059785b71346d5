package coord

import (
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// A writeState says what a plain write does in its next attempt.
//
// Nearly every write is stamped, sent and acknowledged. If the owners hold a newer write, it must go above
// that one, under a new dot. But a read or a strong write may have seen it meanwhile, and it would then take
// effect twice (rule: plain-once). So it first inquires what the key holds. If another plain write has
// replaced it, which leaves no receipt, it is sent once more to trace what each owner remembers of it.
//
//	resend, restamp, follow epoch
//	  +-----+
//	  |     v        inquire                     trace
//	  +--- sending -----------> inquiring ------------------> tracing
//	        | ^ ^                 |   |                        |   |
//	        | | +-----------------+   |                        |   |
//	        | |   resend, remake      |                        |   |
//	        | +-----------------------|------------------------+   |
//	        |     restamp, remake     |                            |
//	        v                         v                            v
//	 acknowledge, fail         spread, propose      acknowledge, spread, propose, give up, fail
type writeState uint8

const (
	// sending: the write goes to the owners. If it has no dot it is stamped first.
	sending writeState = iota
	// inquiring: a read at Quorum finds out what has become of it.
	inquiring
	// tracing: it goes to the owners again under the same dot, so that they tell whether it was used.
	tracing
)

// maxRemakes is how often a write that ballots keep superseding is stamped again. Then it takes a ballot
// itself, and so gets its turn.
const maxRemakes = 2

// writeFacts are what one attempt of a plain write has found, and what the earlier ones have.
type writeFacts struct {
	state writeState

	// These are known after the write was sent.
	verdict     replica.Verdict
	outbid      bool // an owner has promised or stored a ballot above it
	ballotAbove bool // this node has promised one since it answered
	inOrder     bool // see tally.inOrder
	inDoubt     bool // see tally.mayHaveBeenRead
	newerEpoch  bool // an owner has refused it for its epoch

	// These are known after an inquiry. The fate matters only if what the key holds covers the write's dot.
	covered bool
	fate    paxos.Fate

	use       paxos.Use // what a majority has told of the write under its present dot
	metBallot bool      // a ballot has stood against that dot in an earlier attempt
	remakes   int
}

// A writeStep is what a plain write does after an attempt.
type writeStep uint8

const (
	// These lead to another attempt.
	writeResend      writeStep = iota // under the same dot
	writeFollowEpoch                  // under the same dot, to the owners of the newer epoch
	writeRestamp                      // above the newer write that owners hold
	writeRemake                       // above the strong write that has superseded it unseen
	writeInquire
	writeTrace

	// These end the call.
	writeAcknowledge
	writeSpread  // it has taken effect, so what has followed it is brought to the call's level
	writePropose // it is made under a ballot of its own
	writeGiveUp  // nobody can tell whether it has taken effect
	writeFail
)

func (s writeStep) ends() bool { return s >= writeAcknowledge }

// next is the plain write's decision.
func (f writeFacts) next() writeStep {
	if f.state == inquiring {
		return f.afterInquiry()
	}
	superseded := f.verdict == replica.Restamp
	switch {
	case f.verdict == replica.Done:
		return writeAcknowledge
	case f.state == tracing && (f.outbid || superseded):
		return f.afterTracing()
	case f.outbid, f.ballotAbove:
		return writeInquire
	case f.inOrder: // The newer write is concurrent, so the dot may stay.
		return writeResend
	case f.inDoubt:
		return writeInquire
	case superseded:
		return writeRestamp
	case f.newerEpoch:
		return writeFollowEpoch
	}
	return writeFail
}

func (f writeFacts) afterInquiry() writeStep {
	switch {
	case !f.covered: // Only a promise has stood against the write.
		return writeResend
	case f.fate == paxos.Applied:
		return writeSpread
	case f.fate == paxos.Overwritten && f.use == paxos.Used:
		return writeSpread
	case f.fate == paxos.Overwritten: // Whatever was built on the write is at a majority by now, and owners can tell of it.
		return writeTrace
	}
	return f.anew()
}

func (f writeFacts) afterTracing() writeStep {
	switch {
	case f.use == paxos.Used:
		return writeSpread
	case !f.metBallot && !f.outbid: // Nothing was built on the write.
		return writeRestamp
	case f.use == paxos.Untraced:
		return writeGiveUp
	}
	return f.anew()
}

// anew is the step of a write that is known not to have taken effect.
func (f writeFacts) anew() writeStep {
	if f.remakes < maxRemakes {
		return writeRemake
	}
	return writePropose
}
