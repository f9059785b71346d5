package paxos

import (
	"time"

	"example.com/kvstore/replica"
)

// A WriteState says what a last-writer-wins write does in its next attempt.
//
// Nearly every write succeeds on the first try. A write that meets a newer write needs a retry with a higher timestamp. That
// retry would apply the write twice if a read or a Paxos write has already seen it (rule: plain-once). To find out,
// the coordinator first reads the key (inquiring). If the read is inconclusive, the coordinator asks each owner
// whether the write was ever visible there (tracing).
//
// The arrows in the diagram are WriteStep values, which are documented below. Two of them give the write a higher
// timestamp: "raise" after it lost to another last-writer-wins write, and "retry" after it lost to a Paxos
// ballot.
//
//	resend, raise, follow epoch
//	  +-----+
//	  |     v        inquire                     trace
//	  +--- sending -----------> inquiring ------------------> tracing
//	        | ^ ^                 |   |                        |   |
//	        | | +-----------------+   |                        |   |
//	        | |   resend, retry       |                        |   |
//	        | +-----------------------|------------------------+   |
//	        |     raise, retry        |                            |
//	        v                         v                            v
//	   acknowledge,              replicate,            acknowledge, replicate,
//	   fail                      propose, give up      propose, give up, fail
type WriteState uint8

const (
	// Sending is the normal state, in which the coordinator sends the write to the owners. It first assigns a
	// timestamp if the write has none.
	Sending WriteState = iota
	// Inquiring is the state in which the coordinator reads the key from a majority of the owners, to learn whether
	// a rejected write took effect anyway.
	Inquiring
	// Tracing is the state in which the coordinator resends an overwritten write with the same timestamp, to ask
	// each owner whether the write was ever visible there.
	Tracing
)

// MaxBallotRetries limits how often a last-writer-wins write is retried after losing to a Paxos ballot. After that
// the write goes through Paxos itself, so that it cannot starve.
const MaxBallotRetries = 2

// maxBallotRetryTime limits how long a last-writer-wins write keeps retrying while Paxos ballots supersede it.
// After this time the write goes through Paxos itself. A limit on the number of retries is not enough: each can
// take five round trips, so a distant coordinator would reach its deadline first.
const maxBallotRetryTime = 400 * time.Millisecond

// WriteAttemptSummary summarizes the attempts of a last-writer-wins write so far.
type WriteAttemptSummary struct {
	State WriteState

	// Verdict summarizes the owners' replies to the write. The fields from Verdict to OwnersChanged are set in the
	// states Sending and Tracing.
	Verdict   replica.Verdict
	Preempted bool // an owner has promised or stored a higher ballot
	// BallotAbove is set if the coordinator's own node has promised a Paxos ballot above the write's timestamp,
	// even if it did so after acknowledging the write.
	BallotAbove bool
	// OrderedByMajority is set if an owner holds a newer write, both writes need a majority, and a majority has
	// acknowledged this one. The two writes are then concurrent, so this one needs no higher timestamp.
	OrderedByMajority bool
	// MayHaveBeenRead is set if a quorum read may have returned the write before it was superseded.
	MayHaveBeenRead bool
	// OwnersChanged is set if the coordinator's view of the owners is out of date, because an owner knows a newer
	// epoch or has reconnected.
	OwnersChanged bool

	// InHistory is set if the coordinator has read the key, and the key's version history includes this write.
	// Outcome is valid only in that case.
	InHistory bool
	Outcome   WriteOutcome

	// Visibility says whether the write has been visible to readers at any time, according to a majority of the
	// owners. If the write was retried with a new timestamp, Visibility refers only to the latest timestamp.
	Visibility    WriteVisibility
	MetBallot     bool // an earlier attempt with the same timestamp conflicted with a Paxos ballot
	BallotRetries int
	// TimeInConflict is how long the coordinator has spent resolving this write's conflicts, from the first
	// WriteInquire step until now.
	TimeInConflict time.Duration
}

// A WriteStep is what a last-writer-wins write does after an attempt.
type WriteStep uint8

const (
	// WriteResend sends the write again under the same dot.
	WriteResend WriteStep = iota
	// WriteFollowEpoch resends the write with the same dot after a membership change, to the key's current owners.
	WriteFollowEpoch
	// WriteRaiseTimestamp retries with a higher timestamp, after an owner has reported that it holds a newer write.
	WriteRaiseTimestamp
	// WriteRetryAboveBallot retries with a higher timestamp, after a Paxos write has superseded this write without
	// reading it.
	WriteRetryAboveBallot
	// WriteInquire reads the key to learn whether the write took effect.
	WriteInquire
	// WriteTrace asks each owner whether the write has been visible to readers at any time. The coordinator resends
	// the write, and the owners' replies contain the answer.
	WriteTrace

	// WriteAcknowledge reports success. It ends the call, as do all the steps declared below it.
	WriteAcknowledge
	// WriteReplicate finishes a write that has already taken effect. It copies the key's current record to as many
	// owners as the consistency level requires.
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
func (f WriteAttemptSummary) NextStep() WriteStep {
	if f.State == Inquiring {
		return f.nextStepAfterQuorumRead()
	}
	superseded := f.Verdict == replica.RaiseTimestamp
	switch {
	case f.Verdict == replica.Done:
		return WriteAcknowledge
	case f.State == Tracing && (f.Preempted || superseded):
		return f.nextStepGivenWriteVisibility()
	case f.Preempted, f.BallotAbove:
		return WriteInquire
	case f.OrderedByMajority:
		// The consistency level is not met yet, and an owner holds a newer write. However, a majority acknowledged
		// this write, so its timestamp exceeds that of every write that completed before the call. The two writes
		// must therefore be concurrent. Either order is valid, so resend with the same timestamp.
		return WriteResend
	case f.MayHaveBeenRead:
		return WriteInquire
	case superseded:
		return WriteRaiseTimestamp
	case f.OwnersChanged:
		return WriteFollowEpoch
	}
	return WriteFail
}

func (f WriteAttemptSummary) nextStepAfterQuorumRead() WriteStep {
	switch {
	case !f.InHistory:
		// The quorum read found neither the write nor a record that supersedes it. The owners rejected it only
		// because they had promised a higher ballot, so send it again.
		return WriteResend
	case f.Outcome == Applied:
		return WriteReplicate
	case f.Outcome == Overwritten && f.Visibility == WasVisible:
		return WriteReplicate
	case f.Outcome == Overwritten:
		// The write was overwritten, so ask the owners whether its value was ever visible. If it was, a retry would
		// apply the write twice. Ask even if they have said no before, because a Paxos write that used the value
		// may have reached them since.
		return WriteTrace
	case f.Outcome == Unknown:
		return WriteGiveUp
	}
	return f.chooseRetryOrPaxosFallback()
}

func (f WriteAttemptSummary) nextStepGivenWriteVisibility() WriteStep {
	switch {
	case f.Visibility == WasVisible:
		return WriteReplicate
	case !f.MetBallot && !f.Preempted:
		// No Paxos ballot can have read the write, so retry it with a new timestamp.
		return WriteRaiseTimestamp
	case f.Visibility == VisibilityUnknown:
		return WriteGiveUp
	}
	return f.chooseRetryOrPaxosFallback()
}

// chooseRetryOrPaxosFallback returns the next step for a write that certainly did not take effect.
func (f WriteAttemptSummary) chooseRetryOrPaxosFallback() WriteStep {
	if f.BallotRetries < MaxBallotRetries && f.TimeInConflict < maxBallotRetryTime {
		return WriteRetryAboveBallot
	}
	return WritePropose
}
