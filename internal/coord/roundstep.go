package coord

// A round is one attempt of single-decree Paxos. The calls of its line go on to another round until one is chosen.
//
//	          promised             all have decided            accepted
//	prepare -----------> decide --------------------> accept -----------> chosen
//	 ^  |                 |  |                          |                   ^
//	 |  | outbid          |  +--------------------------|-------------------+
//	 |  |                 |     settled                 |
//	 |  v                 v released                    v outbid
//	 +--+-----------------+-----------------------------+
//
// roundFacts are what is known when all calls of a round have decided.
type roundFacts struct {
	void   bool // a call whose write it has is gone, or nobody waits for it any more
	writes bool // a call has written
	low    bool // its ballot is as low as the owners allow
	lapsed bool // its hold has ended

	settled  bool // see paxos.Proposal.NeedsNoSeal, which holds for all calls
	sealable bool // see paxos.Found.Sealable
	// maySealLow says that a low ballot would do, and that the line has not tried too many of them.
	maySealLow bool
	expires    bool // a call has found a value whose time is over
}

// A roundStep is how a round goes on when its calls have decided.
type roundStep uint8

const (
	// These release the ballot, and another round follows.
	roundAbandon     roundStep = iota
	roundRetryHigh             // with a ballot of the present time
	roundRetryLonger           // with a longer hold
	roundRetryLow              // with a ballot just above the record

	// roundAnswer releases the ballot, and ends the calls with what was found.
	roundAnswer

	// These ask the owners to accept a record.
	roundSendWrites
	roundSendExpiry
	roundSendSeal // of what was found, which is Paxos's proposal without a change
)

// next is the round's decision.
func (f roundFacts) next() roundStep {
	switch {
	case f.void: // rule: not-late
		return roundAbandon
	case f.writes && f.low:
		return roundRetryHigh
	case f.writes && f.lapsed: // Others may have written, and what is not sent is not in doubt.
		return roundRetryLonger
	case f.writes:
		return roundSendWrites
	case f.settled:
		return roundAnswer
	case !f.sealable:
		return roundRetryLow
	case !f.low && f.maySealLow: // A high seal would supersede writes that it has not seen (rule: low-seal).
		return roundRetryLow
	case f.expires:
		return roundSendExpiry
	}
	return roundSendSeal
}
