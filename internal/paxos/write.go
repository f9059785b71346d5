package paxos

import "example.com/kvstore/replica"

// A WriteState says what a plain write does in its next attempt.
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
//	 acknowledge, fail    spread, propose, give up  acknowledge, spread, propose, give up, fail
type WriteState uint8

const (
	// Sending says that the write goes to the owners. If it has no dot it is stamped first.
	Sending WriteState = iota
	// Inquiring says that a read at Quorum finds out what has become of it.
	Inquiring
	// Tracing says that it goes to the owners again under the same dot, so that they tell whether it was used.
	Tracing
)

// MaxRemakes is how often a write that ballots keep superseding is stamped again. Then it takes a ballot
// itself, and so gets its turn.
const MaxRemakes = 2

// WriteFacts are what one attempt of a plain write has found, and what the earlier ones have.
type WriteFacts struct {
	State WriteState

	// These are known after the write was sent.
	Verdict     replica.Verdict
	Outbid      bool // an owner has promised or stored a ballot above it
	BallotAbove bool // this node has promised one since it answered
	InOrder     bool // a majority has voted for it, and what supersedes it elsewhere is concurrent
	InDoubt     bool // too few have objected to be sure that no read has shown it
	OtherOwners bool // an owner has refused it for its epoch, or one that it has missed is back

	// These are known after an inquiry. The fate matters only if what the key holds covers the write's dot.
	Covered bool
	Fate    Fate

	Use       Use  // what a majority has told of the write under its present dot
	MetBallot bool // a ballot has stood against that dot in an earlier attempt
	Remakes   int
}

// A WriteStep is what a plain write does after an attempt.
type WriteStep uint8

const (
	// These lead to another attempt.
	WriteResend      WriteStep = iota // under the same dot
	WriteFollowEpoch                  // under the same dot, to the owners that there are by now
	WriteRestamp                      // above the newer write that owners hold
	WriteRemake                       // above the strong write that has superseded it unseen
	WriteInquire
	WriteTrace

	// These end the call.
	WriteAcknowledge
	WriteSpread  // it has taken effect, so what has followed it is brought to the call's level
	WritePropose // it is made under a ballot of its own
	WriteGiveUp  // nobody can tell whether it has taken effect
	WriteFail
)

// Ends reports whether no further attempt follows the step.
func (s WriteStep) Ends() bool { return s >= WriteAcknowledge }

// Next is the plain write's decision.
func (f WriteFacts) Next() WriteStep {
	if f.State == Inquiring {
		return f.stepAfterInquiry()
	}
	superseded := f.Verdict == replica.Restamp
	switch {
	case f.Verdict == replica.Done:
		return WriteAcknowledge
	case f.State == Tracing && (f.Outbid || superseded):
		return f.stepAfterTracing()
	case f.Outbid, f.BallotAbove:
		return WriteInquire
	case f.InOrder: // The newer write is concurrent, so the dot may stay.
		return WriteResend
	case f.InDoubt:
		return WriteInquire
	case superseded:
		return WriteRestamp
	case f.OtherOwners:
		return WriteFollowEpoch
	}
	return WriteFail
}

func (f WriteFacts) stepAfterInquiry() WriteStep {
	switch {
	case !f.Covered: // Only a promise has stood against the write.
		return WriteResend
	case f.Fate == Applied:
		return WriteSpread
	case f.Fate == Overwritten && f.Use == Used:
		return WriteSpread
	case f.Fate == Overwritten: // Whatever was built on the write is at a majority by now, and owners can tell of it.
		return WriteTrace
	case f.Fate == Unknown:
		return WriteGiveUp
	}
	return f.retryOrPropose()
}

func (f WriteFacts) stepAfterTracing() WriteStep {
	switch {
	case f.Use == Used:
		return WriteSpread
	case !f.MetBallot && !f.Outbid: // Nothing was built on the write.
		return WriteRestamp
	case f.Use == Untraced:
		return WriteGiveUp
	}
	return f.retryOrPropose()
}

// retryOrPropose is the step of a write that is known not to have taken effect.
func (f WriteFacts) retryOrPropose() WriteStep {
	if f.Remakes < MaxRemakes {
		return WriteRemake
	}
	return WritePropose
}
