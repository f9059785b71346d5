package paxos

// RoundFacts are what a proposer knows when all calls that share its ballot have decided.
//
// A round is one attempt of single-decree Paxos. Its calls go on to another round until one is chosen.
//
//	          promised             all have decided            accepted
//	prepare -----------> decide --------------------> accept -----------> chosen
//	 ^  |                 |  |                          |                   ^
//	 |  | outbid          |  +--------------------------|-------------------+
//	 |  |                 |     settled                 |
//	 |  v                 v released                    v outbid
//	 +--+-----------------+-----------------------------+
type RoundFacts struct {
	Void   bool // a call whose write it has is gone, or nobody waits for it any more
	Writes bool // a call has written
	Low    bool // its ballot is as low as the owners allow
	Lapsed bool // its hold has ended

	Settled  bool // see Proposal.NeedsNoSeal, which holds for all calls
	Sealable bool // see Found.Sealable
	// MaySealLow says that a low ballot would do, and that the line has not tried too many of them.
	MaySealLow bool
	Expires    bool // a call has found a value whose time is over
}

// A RoundStep is how a round goes on when its calls have decided.
type RoundStep uint8

const (
	// These release the ballot, and another round follows.
	RoundAbandon     RoundStep = iota
	RoundRetryHigh             // with a ballot of the present time
	RoundRetryLonger           // with a longer hold
	RoundRetryLow              // with a ballot just above the record

	// RoundAnswer releases the ballot, and ends the calls with what was found.
	RoundAnswer

	// These ask the owners to accept a record.
	RoundSendWrites
	RoundSendExpiry
	RoundSendSeal // of what was found, which is Paxos's proposal without a change
)

// Retries reports whether the round's calls must decide again in another one.
func (s RoundStep) Retries() bool { return s < RoundAnswer }

// Sends reports whether a record goes out under the round's ballot.
func (s RoundStep) Sends() bool { return s > RoundAnswer }

// Next is the round's decision.
func (f RoundFacts) Next() RoundStep {
	switch {
	case f.Void: // rule: not-late
		return RoundAbandon
	case f.Writes && f.Low:
		return RoundRetryHigh
	case f.Writes && f.Lapsed: // Others may have written, and what is not sent is not in doubt.
		return RoundRetryLonger
	case f.Writes:
		return RoundSendWrites
	case f.Settled:
		return RoundAnswer
	case !f.Sealable:
		return RoundRetryLow
	case !f.Low && f.MaySealLow: // A high seal would supersede writes that it has not seen (rule: low-seal).
		return RoundRetryLow
	case f.Expires:
		return RoundSendExpiry
	}
	return RoundSendSeal
}
