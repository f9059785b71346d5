package paxos

import "example.com/kvstore/replica"

// A WriteState says what a last-writer-wins write does in its next attempt.
//
// Nearly every write succeeds at once. If the owners hold a newer write, it needs a higher timestamp. But if a read
// or a Paxos write has already seen it, a retry would apply it twice (rule: plain-once). So the coordinator first
// reads the key (inquiring). If another last-writer-wins write has erased the evidence, it resends the write to ask
// each owner whether it was ever visible (tracing).
//
// In the diagram, "restamp" is a retry above a newer last-writer-wins write, and "retry" is a retry above a ballot.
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
	// Tracing resends the write with the same timestamp, so that each owner reports whether it was ever visible.
	Tracing
)

// MaxBallotRetries limits the retries of a last-writer-wins write that ballots keep superseding. After that the
// write takes a ballot of its own, so that it cannot starve.
const MaxBallotRetries = 2

// WriteFacts summarizes the attempts of a last-writer-wins write so far.
type WriteFacts struct {
	State WriteState

	// The following fields are set after the write was sent.
	Verdict   replica.Verdict
	Preempted bool // an owner has promised or stored a higher ballot
	// BallotAbove is set if this node has promised a higher ballot, possibly after it answered the write.
	BallotAbove       bool
	OrderedByMajority bool // a majority voted for the write, so newer writes are concurrent
	MayHaveBeenRead   bool // a quorum read may have returned the write before it was superseded
	OwnersChanged     bool // an owner knows a newer epoch, or has reconnected

	// InHistory is set if a read of the key found the write's dot in its history. Only then is Outcome valid.
	InHistory bool
	Outcome   Outcome

	// ParentStatus says whether the write was ever visible under its current timestamp, according to a majority of
	// the owners.
	ParentStatus  ParentStatus
	MetBallot     bool // a ballot conflicted with the current dot in an earlier attempt
	BallotRetries int
}

// A WriteStep is what a last-writer-wins write does after an attempt.
type WriteStep uint8

const (
	// WriteResend sends the write again under the same dot.
	WriteResend WriteStep = iota
	// WriteFollowEpoch sends the write under the same dot to the key's current owners.
	WriteFollowEpoch
	// WriteRestamp retries with a timestamp above the newer write that owners hold.
	WriteRestamp
	// WriteRetryAboveBallot retries with a higher timestamp, after a Paxos write has superseded this write without
	// reading it.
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

// NextStep returns the step that the last-writer-wins write must take.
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
	case !f.InHistory:
		// The read found neither the write nor a record that supersedes it. Only a promised ballot was in the way, so
		// send the write again.
		return WriteResend
	case f.Outcome == Applied:
		return WriteReplicate
	case f.Outcome == Overwritten && f.ParentStatus == Used:
		return WriteReplicate
	case f.Outcome == Overwritten:
		// Ask the owners whether the write was visible before it was overwritten. They can tell by now, because any
		// Paxos write that read it has reached a majority.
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
	case !f.MetBallot && !f.Preempted:
		// No Paxos ballot can have read the write, so retry it with a new timestamp.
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
