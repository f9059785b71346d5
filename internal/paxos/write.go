package paxos

import "example.com/kvstore/replica"

// A WriteState says what a plain write does in its next attempt.
//
// Nearly every write succeeds at once. If the owners hold a newer write, it needs a higher timestamp. But if a read
// or a strong write has already seen it, a retry would apply it twice (rule: plain-once). So the coordinator first
// reads the key (inquiring). If another plain write has erased the evidence, it resends the write to ask each owner
// whether it was ever visible (tracing).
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
//	 acknowledge, fail replicate, propose, give up  acknowledge, replicate, propose, give up, fail
type WriteState uint8

const (
	// Sending sends the write to the owners, after assigning a timestamp if it has none.
	Sending WriteState = iota
	// Inquiring reads the key at Quorum to learn whether the write took effect.
	Inquiring
	// Tracing resends the write under the same dot, so that the owners report its ParentStatus.
	Tracing
)

// MaxRemakes limits the retries of a plain write that ballots keep superseding. After that the write takes a ballot
// of its own, so that it cannot starve.
const MaxRemakes = 2

// WriteFacts summarizes the attempts of a plain write so far.
type WriteFacts struct {
	State WriteState

	// The following fields are set after the write was sent.
	Verdict         replica.Verdict
	Preempted       bool // an owner has promised or stored a higher ballot
	BallotAbove     bool // this node has promised a higher ballot since it answered
	InOrder         bool // a majority voted for the write, so newer writes are concurrent
	MayHaveBeenRead bool // too few owners rejected the write to rule out a read
	OtherOwners     bool // an owner knows a newer epoch, or has reconnected

	// Covered is set if an inquiry found the write's dot in the key's history. Only then is Outcome valid.
	Covered bool
	Outcome Outcome

	ParentStatus ParentStatus // reported by a majority for the current dot
	MetBallot    bool         // a ballot conflicted with the current dot in an earlier attempt
	Remakes      int
}

// A WriteStep is what a plain write does after an attempt.
type WriteStep uint8

const (
	// These steps lead to another attempt.
	WriteResend      WriteStep = iota // under the same dot
	WriteFollowEpoch                  // under the same dot, to the current owners
	WriteRestamp                      // above the newer write that owners hold
	WriteRemake                       // above the strong write that has superseded it unseen
	WriteInquire
	WriteTrace

	// These steps end the call.
	WriteAcknowledge
	WriteReplicate // the write took effect; copy the key's record to enough owners
	WritePropose   // repeat the write under a ballot of its own
	WriteGiveUp    // the outcome is unknown
	WriteFail
)

// Ends reports whether no further attempt follows the step.
func (s WriteStep) Ends() bool { return s >= WriteAcknowledge }

// Next returns the step that the plain write must take.
func (f WriteFacts) Next() WriteStep {
	if f.State == Inquiring {
		return f.stepAfterInquiry()
	}
	superseded := f.Verdict == replica.Restamp
	switch {
	case f.Verdict == replica.Done:
		return WriteAcknowledge
	case f.State == Tracing && (f.Preempted || superseded):
		return f.stepAfterTracing()
	case f.Preempted, f.BallotAbove:
		return WriteInquire
	case f.InOrder: // The newer write is concurrent, so the dot may stay.
		return WriteResend
	case f.MayHaveBeenRead:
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
	case !f.Covered: // Only a promise has conflicted with the write.
		return WriteResend
	case f.Outcome == Applied:
		return WriteReplicate
	case f.Outcome == Overwritten && f.ParentStatus == Used:
		return WriteReplicate
	case f.Outcome == Overwritten:
		// Any strong write built on this write has reached a majority by now, so the owners can report it.
		return WriteTrace
	case f.Outcome == Unknown:
		return WriteGiveUp
	}
	return f.retryOrPropose()
}

func (f WriteFacts) stepAfterTracing() WriteStep {
	switch {
	case f.ParentStatus == Used:
		return WriteReplicate
	case !f.MetBallot && !f.Preempted: // Nothing was built on the write.
		return WriteRestamp
	case f.ParentStatus == Untraced:
		return WriteGiveUp
	}
	return f.retryOrPropose()
}

// retryOrPropose returns the next step for a write that certainly did not take effect.
func (f WriteFacts) retryOrPropose() WriteStep {
	if f.Remakes < MaxRemakes {
		return WriteRemake
	}
	return WritePropose
}
