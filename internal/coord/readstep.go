package coord

// maxLooks is how often a read looks again at owners that are about to agree, before it takes a ballot.
// They differ during every accept, and a ballot of the read's own would make the next reads differ too.
const maxLooks = 5

// readFacts are what one attempt of a read has found, and what the earlier ones have tried.
type readFacts struct {
	strong bool // the level is Strong

	lacksRoom bool // the caller has no memory for a value
	enough    bool // as many owners have answered as the level needs
	returned  bool // an owner that could not be asked is back
	unclear   bool // digests differed, so the record is not known
	spans     bool // it found nothing, under horizons of which one is new to it
	disputed  bool // a value that another owner has purged needs more witnesses

	needsFirm bool // the record may be returned only if it is chosen
	chosen    bool
	expired   bool
	agreed    bool // all answers were the same
	others    bool // enough owners are left, and responsive, to do without those that are not firm

	looks      int
	firmSearch firmSearch
}

// A firmSearch is how far a read has got with answers that are equal, but not firm.
type firmSearch uint8

const (
	notSearched firmSearch = iota
	// askedOthers: the attempt has left out the owners that were not firm.
	askedOthers
	// othersNoHelp: no majority can be had without those owners.
	othersNoHelp
)

// A readStep is what a read does next.
type readStep uint8

const (
	stepAnswer    readStep = iota // write back what the owners lack, and return
	stepFail                      // unless a newer epoch helps
	stepAwaitRoom                 // and read again
	stepAgain                     // at once
	stepWhole                     // again, without digests
	stepOthers                    // again, without the owners that were not firm
	stepLook                      // again, after a moment
	stepBallot
)

// next is the read's decision (rule: firm).
func (f readFacts) next() readStep {
	switch {
	case f.lacksRoom:
		return stepAwaitRoom
	case !f.enough && f.firmSearch == askedOthers:
		return f.whileNotFirm()
	case !f.enough && f.returned:
		return stepAgain
	case !f.enough:
		return stepFail
	case f.unclear:
		return stepWhole
	case f.spans:
		return stepAgain
	case f.disputed:
		return stepWhole
	case !f.needsFirm:
		return stepAnswer
	case f.chosen && f.strong && f.expired: // a node with a slower clock would still find the value
		return stepBallot
	case f.chosen:
		return stepAnswer
	case f.agreed && f.firmSearch == notSearched && f.others: // as after a crash; the others may be firm
		return stepOthers
	}
	return f.whileNotFirm()
}

// whileNotFirm goes on with a record that no firm majority holds. A Strong read does not wait for owners that agree,
// since the promises against which it is not firm have outlasted their leases.
func (f readFacts) whileNotFirm() readStep {
	differ := f.enough && !f.agreed
	if f.looks < maxLooks && (differ || !f.strong) {
		return stepLook
	}
	return stepBallot
}
