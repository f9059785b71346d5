package paxos

import "example.com/kvstore/replica"

// A WriteState says what a plain write does in its next attempt.
//
// Nearly every write succeeds at once. If the owners hold a newer write, it needs a higher timestamp. But if a read
// or a strong write has already seen it, a retry would apply it twice (rule: plain-once). So the coordinator first
// reads the key (inquiring). If another plain write has erased the evidence, it resends the write to ask each owner
// whether it was ever visible (tracing).
//
// In the diagram, "restamp" is a retry above a newer plain write, and "retry" is a retry above a ballot.
//
//	resend, restamp, follow epoch
//	  +-----+
//	  |     v        inquire                     trace
//	  +--- sending -----------> inquiring ------------------> tracing
//	        | ^ ^                 |   |                        |   |
//	        | | +-----------------+   |                        |   |
//	        | |   resend, retry       |                        |   |
//	        | +-----------------------|------------------------+   |
//	        |     restamp, retry      |                            |
//	        v                         v                            v
//	   acknowledge,              replicate,            acknowledge, replicate,
//	   fail                      propose, give up      propose, give up, fail
type WriteState uint8

const (
	// Sending sends the write to the owners, after assigning a timestamp if it has none.
	Sending WriteState = iota
	// Inquiring reads the key at Quorum to learn whether the write took effect.
	Inquiring
	// Tracing resends the write under the same dot, so that the owners report its ParentStatus.
	Tracing
)

// MaxBallotRetries limits the retries of a plain write that ballots keep superseding. After that the write takes a ballot
// of its own, so that it cannot starve.
const MaxBallotRetries = 2

// WriteFacts summarizes the attempts of a plain write so far.
type WriteFacts struct {
	State WriteState

	// The following fields are set after the write was sent.
	Verdict   replica.Verdict
	Preempted bool // an owner has promised or stored a higher ballot
	// BallotAbove is set if this node has promised a higher ballot, possibly after it answered the write.
	BallotAbove       bool
	OrderedByMajority bool // a majority voted for the write, so newer writes are concurrent
	MayHaveBeenRead   bool // too few owners rejected the write to rule out a read
	OwnersChanged     bool // an owner knows a newer epoch, or has reconnected

	// InHistory is set if a read of the key found the write's dot in its history. Only then is Outcome valid.
	InHistory bool
	Outcome   Outcome

	// ParentStatus is what a majority of the owners has reported for the write's current dot.
	ParentStatus  ParentStatus
	MetBallot     bool // a ballot conflicted with the current dot in an earlier attempt
	BallotRetries int
}

// A WriteStep is what a plain write does after an attempt.
type WriteStep uint8

const (
	// WriteResend sends the write again under the same dot.
	WriteResend WriteStep = iota
	// WriteFollowEpoch sends the write under the same dot to the key's current owners.
	WriteFollowEpoch
	// WriteRestamp retries with a timestamp above the newer write that owners hold.
	WriteRestamp
	// WriteRetryAboveBallot retries with a timestamp above the strong write that superseded the write unseen.
	WriteRetryAboveBallot
	// WriteInquire reads the key to learn whether the write took effect.
	WriteInquire
	// WriteTrace resends the write to ask each owner whether it was ever visible.
	WriteTrace

	// WriteAcknowledge reports success. This step and all following steps end the call.
	WriteAcknowledge
	// WriteReplicate copies the key's record to enough owners for the level, because the write has taken effect.
	WriteReplicate
	// WritePropose repeats the write under a Paxos ballot of its own.
	WritePropose
	// WriteGiveUp fails the call with an unknown outcome.
	WriteGiveUp
	// WriteFail fails the call because too few owners acknowledged the write.
	WriteFail
)

// IsFinal reports whether no further attempt follows the step.
func (s WriteStep) IsFinal() bool { return s >= WriteAcknowledge }

// NextStep returns the step that the plain write must take.
func (f WriteFacts) NextStep() WriteStep {
	if f.State == Inquiring {
		return f.stepAfterOutcomeRead()
	}
	superseded := f.Verdict == replica.Restamp
	switch {
	case f.Verdict == replica.Done:
		return WriteAcknowledge
	case f.State == Tracing && (f.Preempted || superseded):
		return f.stepAfterVisibilityQuery()
	case f.Preempted, f.BallotAbove:
		return WriteInquire
	case f.OrderedByMajority:
		// A majority voted for the write, so the newer write is concurrent and no new timestamp is needed.
		return WriteResend
	case f.MayHaveBeenRead:
		return WriteInquire
	case superseded:
		return WriteRestamp
	case f.OwnersChanged:
		return WriteFollowEpoch
	}
	return WriteFail
}

func (f WriteFacts) stepAfterOutcomeRead() WriteStep {
	switch {
	case !f.InHistory: // Only a promise has conflicted with the write.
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

func (f WriteFacts) stepAfterVisibilityQuery() WriteStep {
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
	if f.BallotRetries < MaxBallotRetries {
		return WriteRetryAboveBallot
	}
	return WritePropose
}
