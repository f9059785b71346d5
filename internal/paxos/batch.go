package paxos

// BatchFacts describes a batch, the calls that share a ballot, after all of them have decided what to write.
//
// A batch is one attempt of single-decree Paxos. Its calls retry in new batches until one is chosen.
//
//	          promised             all have decided            accepted
//	prepare -----------> decide --------------------> accept -----------> chosen
//	 ^  |                 |  |                          |                   ^
//	 |  | preempted       |  +--------------------------|-------------------+
//	 |  |                 |     no accept needed        |
//	 |  v                 v released                    v preempted
//	 +--+-----------------+-----------------------------+
type BatchFacts struct {
	// Cancelled is set if a call whose write is in the batch has given up, if a call's deadline forbids sending the
	// batch, or if no call waits for it any more.
	Cancelled bool
	// HasWrites is set if any call has written.
	HasWrites bool
	// IsLowBallot is set if the ballot is the lowest that the owners allow, rather than the current time.
	IsLowBallot  bool
	LeaseExpired bool

	// CanSkipAccept is set if all calls can be answered from the prepare alone. See Proposal.CanSkipAccept.
	CanSkipAccept bool
	// HasStampsForNoOp is set if the ballot is far enough above the record to give each re-proposed sibling its own
	// timestamp.
	HasStampsForNoOp bool
	// CanUseLowBallot is set if a ballot just above the record would suffice, and not too many such ballots have
	// failed.
	CanUseLowBallot bool
	// MustDeleteExpired is set if a call found an expired value that must be deleted.
	MustDeleteExpired bool
}

// A BatchStep is the action that a batch takes after its calls have decided.
type BatchStep uint8

const (
	// BatchAbandon drops a cancelled batch. Like the three retry steps, it releases the ballot and starts another
	// batch.
	BatchAbandon BatchStep = iota
	// BatchRetryHigh retries with a ballot at the current time.
	BatchRetryHigh
	// BatchRetryLonger retries with a longer lease.
	BatchRetryLonger
	// BatchRetryLow retries with a ballot just above the key's record.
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

// NeedsNewBallot reports whether the batch's calls must decide again under another ballot.
func (s BatchStep) NeedsNewBallot() bool { return s < BatchAnswer }

// SendsRecord reports whether a record goes out under the batch's ballot.
func (s BatchStep) SendsRecord() bool { return s > BatchAnswer }

// NextStep returns the step that the batch must take.
func (f BatchFacts) NextStep() BatchStep {
	switch {
	case f.Cancelled: // rule: not-late
		return BatchAbandon
	case f.HasWrites && f.IsLowBallot:
		return BatchRetryHigh
	case f.HasWrites && f.LeaseExpired:
		// Others may have written since the lease ended. Retrying before anything is sent avoids an unknown outcome.
		return BatchRetryLonger
	case f.HasWrites:
		return BatchSendWrites
	case f.CanSkipAccept:
		return BatchAnswer
	case !f.HasStampsForNoOp:
		return BatchRetryLow
	case !f.IsLowBallot && f.CanUseLowBallot:
		// Re-propose the value under the lowest possible ballot. A ballot at the current time would overwrite
		// recent writes that the prepare did not find (rule: low-seal).
		return BatchRetryLow
	case f.MustDeleteExpired:
		return BatchSendExpiry
	}
	return BatchSendNoOp
}
