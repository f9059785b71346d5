package coord

// maxReadPolls limits how often a read polls disagreeing owners before it takes a Paxos ballot. Polling comes first
// because owners disagree briefly during every accept. If each read took a ballot at once, its accept would make
// the next read take a ballot too.
const maxReadPolls = 5

// readSummary summarizes the attempts of a read so far.
type readSummary struct {
	strong bool // the level is Strong

	lacksMemory          bool // the caller has no memory for a value
	levelMet             bool // as many owners have answered as the level needs
	ownerReconnected     bool // an owner that could not be asked is back
	digestMismatch       bool // digests differed, so the record is not known
	gcAdvancedDuringRead bool // nothing was found, and the GC horizon advanced during the read
	possiblyPurged       bool // too few owners confirm a value that another may have purged

	mustBeChosen bool // the record may be returned only if it is chosen
	chosen       bool
	expired      bool
	agreed       bool // all answers were equal, but a Paxos ballot may undo some
	canAskOthers bool // the level can be met without the owners that reported a ballot

	polls  int
	search quorumSearchState
}

// An quorumSearchState tracks a read's attempt to form a quorum without the owners that reported an unfinished
// Paxos ballot.
type quorumSearchState uint8

const (
	notSearched quorumSearchState = iota
	// askedOthers means that the attempt excluded the owners that reported an unfinished Paxos ballot.
	askedOthers
	// othersNoHelp means that every available majority includes an owner that reports an unfinished Paxos ballot.
	othersNoHelp
)

// A readStep is what a read does next.
type readStep uint8

const (
	stepAnswer      readStep = iota // repair stale owners and return
	stepFail                        // fail, unless there is a newer epoch
	stepAwaitMemory                 // wait for memory and retry
	stepRetry                       // retry at once
	stepRetryWithoutDigests
	stepAskOthers // retry without the owners that reported an unfinished ballot
	stepPoll      // retry after a short pause
	stepBallot
)

// nextStep returns the step that the read must take (rule: firm).
func (f readSummary) nextStep() readStep {
	switch {
	case f.lacksMemory:
		return stepAwaitMemory
	case !f.levelMet && f.search == askedOthers:
		return f.chooseRereadOrPaxos()
	case !f.levelMet && f.ownerReconnected:
		return stepRetry
	case !f.levelMet:
		return stepFail
	case f.digestMismatch:
		return stepRetryWithoutDigests
	case f.gcAdvancedDuringRead:
		return stepRetry
	case f.possiblyPurged:
		return stepRetryWithoutDigests
	case !f.mustBeChosen:
		return stepAnswer
	case f.chosen && f.strong && f.expired:
		// Delete the expired value, or a node with a slower clock would still find it.
		return stepBallot
	case f.chosen:
		return stepAnswer
	case f.agreed && f.search == notSearched && f.canAskOthers:
		// Try the other owners before running Paxos. Typically only one owner doubts its answer, because it forgot
		// its promises in a crash.
		return stepAskOthers
	}
	return f.chooseRereadOrPaxos()
}

// chooseRereadOrPaxos decides whether to reread or to run Paxos when the record is not known to be chosen. If the
// owners agree, a Strong read runs Paxos at once: the conflicting ballots' leases have expired, so waiting is
// unlikely to help.
func (f readSummary) chooseRereadOrPaxos() readStep {
	differ := f.levelMet && !f.agreed
	if f.polls < maxReadPolls && (differ || !f.strong) {
		return stepPoll
	}
	return stepBallot
}
