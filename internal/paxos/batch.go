package paxos

// BatchFacts are what a proposer knows when all calls that share its ballot have decided.
//
// A batch is one attempt of single-decree Paxos. Its calls go on to another batch until one is chosen.
//
//	          promised             all have decided            accepted
//	prepare -----------> decide --------------------> accept -----------> chosen
//	 ^  |                 |  |                          |                   ^
//	 |  | outbid          |  +--------------------------|-------------------+
//	 |  |                 |     settled                 |
//	 |  v                 v released                    v outbid
//	 +--+-----------------+-----------------------------+
type BatchFacts struct {
	Void   bool // a call whose write it has is gone, or nobody waits for it any more
	Writes bool // a call has written
	Low    bool // its ballot is as low as the owners allow
	Lapsed bool // its lease has ended

	Settled  bool // see Proposal.NeedsNoSeal, which holds for all calls
	Sealable bool // see Found.Sealable
	// MaySealLow says that a low ballot would do, and that the queue has not tried too many of them.
	MaySealLow bool
	Expires    bool // a call has found a value whose time is over
}

// A BatchStep is how a batch goes on when its calls have decided.
type BatchStep uint8

const (
	// These release the ballot, and another batch follows.
	BatchAbandon     BatchStep = iota
	BatchRetryHigh             // with a ballot of the present time
	BatchRetryLonger           // with a longer lease
	BatchRetryLow              // with a ballot just above the record

	// BatchAnswer releases the ballot, and ends the calls with what was found.
	BatchAnswer

	// These ask the owners to accept a record.
	BatchSendWrites
	BatchSendExpiry
	BatchSendSeal // of what was found, which is Paxos's proposal without a change
)

// Retries reports whether the batch's calls must decide again in another one.
func (s BatchStep) Retries() bool { return s < BatchAnswer }

// Sends reports whether a record goes out under the batch's ballot.
func (s BatchStep) Sends() bool { return s > BatchAnswer }

// Next is the batch's decision.
func (f BatchFacts) Next() BatchStep {
	switch {
	case f.Void: // rule: not-late
		return BatchAbandon
	case f.Writes && f.Low:
		return BatchRetryHigh
	case f.Writes && f.Lapsed: // Others may have written, and what is not sent is not in doubt.
		return BatchRetryLonger
	case f.Writes:
		return BatchSendWrites
	case f.Settled:
		return BatchAnswer
	case !f.Sealable:
		return BatchRetryLow
	case !f.Low && f.MaySealLow: // A high seal would supersede writes that it has not seen (rule: low-seal).
		return BatchRetryLow
	case f.Expires:
		return BatchSendExpiry
	}
	return BatchSendSeal
}
