package paxos

// A BatchSummary describes a batch once all its calls have decided what to write.
//
// A batch is a group of calls that share a ballot, and is one attempt of single-decree Paxos. If the ballot is
// preempted, or the proposer releases it to start over, the calls retry in a new batch.
//
//	          promised             all have decided            accepted
//	prepare -----------> decide --------------------> accept -----------> chosen
//	 ^  |                 |  |                          |                   ^
//	 |  | preempted       |  +--------------------------|-------------------+
//	 |  |                 |     no accept needed        |
//	 |  v                 v released                    v preempted
//	 +--+-----------------+-----------------------------+
type BatchSummary struct {
	// Cancelled is set if the batch must not be sent, because a call in it has given up or timed out, or because no
	// call waits for the result.
	Cancelled bool
	// HasWrites is set if at least one call in the batch wants to change the key.
	HasWrites bool
	// IsLowBallot is set if the proposer picked the lowest ballot that the owners would promise, instead of
	// deriving the ballot from the current time.
	IsLowBallot  bool
	LeaseExpired bool

	// CanSkipAccept is set if all calls can be answered from the result of the prepare, without an accept phase.
	CanSkipAccept bool
	// HasTimestampsForNoOp is set if the ballot is high enough for a no-op proposal, which commits the key's
	// current values by writing them again. Each value needs its own timestamp between the key's newest write and
	// the ballot.
	HasTimestampsForNoOp bool
	// CanUseLowBallot is set if the batch may retry with a ballot just above the key's newest write, instead of one
	// derived from the current time. It is false after too many such attempts have failed.
	CanUseLowBallot bool
	// MustDeleteExpired is set if a call found an expired value that must be deleted.
	MustDeleteExpired bool
}

// A BatchAction is what a proposer does next, once all calls that share its ballot have decided what to write.
type BatchAction uint8

const (
	// BatchAbandon withdraws the ballot of a cancelled batch without proposing anything. Calls that are still
	// waiting move to a new batch, as they do after the retry actions below.
	BatchAbandon BatchAction = iota
	// BatchRetryHigh prepares again, with a ballot derived from the current time.
	BatchRetryHigh
	// BatchRetryLonger prepares again with a longer lease than the last attempt had. The lease is the time for
	// which the owners hold off competing ballots.
	BatchRetryLonger
	// BatchRetryLow prepares again, with a ballot just above the timestamp of the key's newest write.
	BatchRetryLow

	// BatchAnswer releases the ballot, and answers the calls from the record that the prepare found.
	BatchAnswer

	// BatchSendWrites asks the owners to accept the last value that the calls wrote.
	BatchSendWrites
	// BatchSendExpiry asks the owners to accept the delete of an expired value.
	BatchSendExpiry
	// BatchSendNoOp asks the owners to accept the unchanged values that the prepare found.
	BatchSendNoOp
)

// NeedsNewBallot reports whether the action gives up the current ballot, so that the batch's calls must start over
// with a new prepare.
func (s BatchAction) NeedsNewBallot() bool { return s < BatchAnswer }

// RunsAcceptPhase reports whether the action asks the owners to accept a record.
func (s BatchAction) RunsAcceptPhase() bool { return s > BatchAnswer }

// NextAction returns the action that the batch must take.
func (f BatchSummary) NextAction() BatchAction {
	switch {
	case f.Cancelled:
		// A write must not be sent after its caller has given up (rule: not-late).
		return BatchAbandon
	case f.HasWrites && f.IsLowBallot:
		return BatchRetryHigh
	case f.HasWrites && f.LeaseExpired:
		// The lease has expired, so some owners may already have promised a higher ballot. A proposal sent now
		// might be accepted by only a few owners, which could leave its outcome unknown. Start over instead.
		return BatchRetryLonger
	case f.HasWrites:
		return BatchSendWrites
	case f.CanSkipAccept:
		return BatchAnswer
	case !f.HasTimestampsForNoOp:
		return BatchRetryLow
	case !f.IsLowBallot && f.CanUseLowBallot:
		// Propose the existing value again under the lowest possible ballot, because the ballot becomes the value's
		// timestamp. With the current time, the old value would overwrite recent writes that the prepare did not
		// find (rule: low-no-op).
		return BatchRetryLow
	case f.MustDeleteExpired:
		return BatchSendExpiry
	}
	return BatchSendNoOp
}
