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
	// Cancelled is set if a call whose write is in the batch has left, or if nobody waits for the batch.
	Cancelled bool
	// Writes is set if any call has written.
	Writes bool
	// Low is set if the ballot is the lowest that the owners allow, rather than the current time.
	Low          bool
	LeaseExpired bool

	// CanSkipAccept is set if Proposal.CanSkipAccept holds for all calls.
	CanSkipAccept bool
	// HasStampsForNoOp is the result of PrepareResult.HasStampsForNoOp.
	HasStampsForNoOp bool
	// CanUseLowBallot is set if a ballot just above the record would suffice, and not too many such ballots have
	// failed.
	CanUseLowBallot bool
	// Expires is set if a call found an expired value that must be deleted.
	Expires bool
}

// A BatchStep is the action that a batch takes after its calls have decided.
type BatchStep uint8

const (
	// The first four steps release the ballot and start another batch.
	BatchAbandon     BatchStep = iota
	BatchRetryHigh             // with a ballot at the current time
	BatchRetryLonger           // with a longer lease
	BatchRetryLow              // with a ballot just above the record

	// BatchAnswer releases the ballot, and ends the calls with what was found.
	BatchAnswer

	// The remaining steps ask the owners to accept a record.
	BatchSendWrites
	BatchSendExpiry
	BatchSendNoOp // re-proposes the values that were found
)

// Retries reports whether the batch's calls must decide again in another one.
func (s BatchStep) Retries() bool { return s < BatchAnswer }

// Sends reports whether a record goes out under the batch's ballot.
func (s BatchStep) Sends() bool { return s > BatchAnswer }

// Next returns the step that the batch must take.
func (f BatchFacts) Next() BatchStep {
	switch {
	case f.Cancelled: // rule: not-late
		return BatchAbandon
	case f.Writes && f.Low:
		return BatchRetryHigh
	case f.Writes && f.LeaseExpired:
		// Others may have written since the lease ended. Retrying before anything is sent avoids an unknown outcome.
		return BatchRetryLonger
	case f.Writes:
		return BatchSendWrites
	case f.CanSkipAccept:
		return BatchAnswer
	case !f.HasStampsForNoOp:
		return BatchRetryLow
	case !f.Low && f.CanUseLowBallot: // A high no-op would supersede writes that it has not seen (rule: low-seal).
		return BatchRetryLow
	case f.Expires:
		return BatchSendExpiry
	}
	return BatchSendNoOp
}
