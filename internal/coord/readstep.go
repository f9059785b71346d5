package coord

// maxReadPolls is how often a read looks again at owners that are about to agree, before it takes a ballot.
// They differ during every accept, and a ballot of the read's own would make the next reads differ too.
const maxReadPolls = 5

// readFacts are what one attempt of a read has found, and what the earlier ones have tried.
type readFacts struct {
	strong bool // the level is Strong

	lacksMemory      bool // the caller has no memory for a value
	levelMet         bool // as many owners have answered as the level needs
	ownerReconnected bool // an owner that could not be asked is back
	digestMismatch   bool // digests differed, so the record is not known
	spansRound       bool // it found nothing, under horizons of which one is new to it
	possiblyPurged   bool // a value that another owner has purged needs more witnesses

	mustBeChosen bool // the record may be returned only if it is chosen
	chosen       bool
	expired      bool
	agreed       bool // all answers were the same
	canAskOthers bool // enough owners are left, and responsive, to do without those that are not firm

	polls  int
	search uncontestedSearch
}

// A uncontestedSearch is how far a read has got with answers that are equal, but not firm.
type uncontestedSearch uint8

const (
	notSearched uncontestedSearch = iota
	// askedOthers: the attempt has left out the owners that were not firm.
	askedOthers
	// othersNoHelp: no majority can be had without those owners.
	othersNoHelp
)

// A readStep is what a read does next.
type readStep uint8

const (
	stepAnswer              readStep = iota // write back what the owners lack, and return
	stepFail                                // unless a newer epoch helps
	stepAwaitMemory                         // and read again
	stepRetry                               // at once
	stepRetryWithoutDigests                 // again, without digests
	stepAskOthers                           // again, without the owners that were not firm
	stepPoll                                // again, after a moment
	stepBallot
)

// nextStep is the read's decision (rule: firm).
func (f readFacts) nextStep() readStep {
	switch {
	case f.lacksMemory:
		return stepAwaitMemory
	case !f.levelMet && f.search == askedOthers:
		return f.stepWhileContested()
	case !f.levelMet && f.ownerReconnected:
		return stepRetry
	case !f.levelMet:
		return stepFail
	case f.digestMismatch:
		return stepRetryWithoutDigests
	case f.spansRound:
		return stepRetry
	case f.possiblyPurged:
		return stepRetryWithoutDigests
	case !f.mustBeChosen:
		return stepAnswer
	case f.chosen && f.strong && f.expired: // a node with a slower clock would still find the value
		return stepBallot
	case f.chosen:
		return stepAnswer
	case f.agreed && f.search == notSearched && f.canAskOthers: // as after a crash; the others may be firm
		return stepAskOthers
	}
	return f.stepWhileContested()
}

// stepWhileContested goes on with a record that no firm majority holds. A Strong read does not wait for owners that agree,
// since the promises against which it is not firm have outlasted their leases.
func (f readFacts) stepWhileContested() readStep {
	differ := f.levelMet && !f.agreed
	if f.polls < maxReadPolls && (differ || !f.strong) {
		return stepPoll
	}
	return stepBallot
}
