package coord

import (
	"math/bits"
	"slices"
	"time"

	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
)

// equalAnswers tracks the targets of a readCall that have answered "equal" instead of reading (rule: equal-reads). Such an
// answer counts once the first target's record has arrived. If it proves useless, its owner is asked to read after all.
type equalAnswers struct {
	// pending has a bit for each target whose answer does not count yet, and askedAgain for each that was then asked to read.
	pending, askedAgain uint64
	// askedAgainAfter is the time from the start of the read until each target's second request, or 0.
	askedAgainAfter []time.Duration
	// checksums holds what the first targets have sent, if this node has asked for their checksums. counted has a bit for each
	// that countAgreementsLocked has seen.
	checksums []owner.Checksum
	counted   uint64
}

func (e *equalAnswers) reset(targets int) {
	e.pending = 0
	e.askedAgain = 0
	e.checksums = e.checksums[:0]
	e.counted = 0
	e.askedAgainAfter = slices.Grow(e.askedAgainAfter[:0], targets)[:targets]
	clear(e.askedAgainAfter)
}

// askFirstTargetsUnlessEqual is like askFirstTargets if this node is the first target, and has been claimed. It offers its
// checksum to targets[1:comparing], even for a key in its memory, since they may not have the key in theirs.
func (c *readCall) askFirstTargetsUnlessEqual(count, comparing int) {
	offer := c.encodeOffer(comparing)
	for range count - 1 {
		i := c.claimNextTarget()
		if offer != nil && i > 0 && i < comparing && !c.needsLatencySample(i) {
			c.askTarget(i, offer)
		} else {
			c.askTarget(i, nil)
		}
	}
	c.askTarget(0, nil)
}

// encodeOffer takes this node's checksum, and returns the start of a request that offers it. It returns nil if there is none.
func (c *readCall) encodeOffer(comparing int) []byte {
	c.checksum.Reset()
	c.checksum.Cover(c.token, c.token)
	readTime := max(c.targets[0].Health.ReadLatency(), c.targets[comparing-1].RoundTrip())
	if !c.coord.store.Checksums.TakeIfQuiet(&c.checksum, c.sentStamp, readTime) {
		return nil
	}
	c.offerBuffer = owner.AppendUnlessEqual(c.offerBuffer[:0], &c.checksum, c.op)
	return c.offerBuffer
}

func (c *readCall) needsLatencySample(targetIndex int) bool {
	return c.targets[targetIndex].NeedsLatencySample(c.targets[0].Node, c.start)
}

// resolveEqualAnswersLocked counts the pending answers as the first target's record, if that has arrived and they stand for
// it. It returns the targets that must read after all, for askAgain.
func (c *readCall) resolveEqualAnswersLocked(elapsed time.Duration) (mustRead uint64) {
	if c.equal.pending == 0 || !c.waiting {
		return 0
	}
	first := c.answers[0]
	if !first.Done && !c.state.IsMetWith(c.equal.pending) {
		return 0
	}
	if first.Done && first.Err == nil {
		for i := range c.first {
			if c.equal.pending>>i&1 == 1 && c.holdsFirstRecordLocked(i, elapsed) {
				c.equal.pending &^= 1 << i
				c.answers[i].Done = true
				c.state.AnswerLikeFirst(i)
			}
		}
	}
	return c.claimEqualOwnersLocked(elapsed)
}

// holdsFirstRecordLocked reports whether a target's answer "equal" stands for the record that the first target has read.
func (c *readCall) holdsFirstRecordLocked(targetIndex int, elapsed time.Duration) bool {
	if c.targets[0].Local() {
		return c.coord.store.Checksums.IsCurrent(&c.checksum, 0)
	}
	sums := c.equal.checksums
	return targetIndex < len(sums) && sums[0].Matches(sums[targetIndex], elapsed)
}

// claimEqualOwnersLocked returns the targets with a pending answer that have not been asked again, and marks them as asked.
// Their answers stay pending, because the first target may still be quicker than their reads.
func (c *readCall) claimEqualOwnersLocked(elapsed time.Duration) (mustRead uint64) {
	mustRead = c.equal.pending &^ c.equal.askedAgain
	c.equal.askedAgain |= mustRead
	for i := range c.first {
		if mustRead>>i&1 == 1 {
			c.answers[i].Done = false
			c.equal.askedAgainAfter[i] = elapsed
		}
	}
	return mustRead
}

// askAgain sends an ordinary read to each target in the mask.
func (c *readCall) askAgain(targetMask uint64) {
	for ; targetMask != 0; targetMask &= targetMask - 1 {
		c.askTarget(bits.TrailingZeros64(targetMask), nil)
	}
}

// beginEqualAnswerChecks prepares assertEqualAnswersLocked for targets[:comparing], before they are asked.
func (c *readCall) beginEqualAnswerChecks(comparing int) (checks []store.EqualAnswerCheck) {
	for _, t := range c.targets[:comparing] {
		checks = append(checks, c.coord.store.BeginEqualAnswerCheck(t.UID, c.token))
	}
	return checks
}

// assertEqualAnswersLocked asserts that each target whose answer "equal" has counted does hold the first target's record.
func (c *readCall) assertEqualAnswersLocked(checks []store.EqualAnswerCheck) {
	for i := range checks {
		if c.state.IsLikeFirst(i) {
			c.coord.store.AssertEqualAnswer(&checks[i], c.targets[0].UID, c.records[0])
		}
	}
}
