package coord

import (
	"slices"
	"time"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// A coordinator that does not read its own copy has no checksum to offer. It asks the first owner for the record and its
// checksum, and the others for their checksums alone (rule: equal-reads).

// agreementsAfterMismatch is how many reads in a row must find equal checksums, after one has not, before owners may again
// answer without reading. Whatever makes checksums differ, it then costs fewer than 1 % of the reads a second round trip.
const agreementsAfterMismatch = 100

// allReplyWithChecksums reports whether the targets are other nodes that can send their checksums. They must be near, because
// a second round trip to another data centre costs far more than a table read.
func allReplyWithChecksums(targets []cluster.Target) bool {
	return !slices.ContainsFunc(targets, func(t cluster.Target) bool {
		return t.Local() || !t.Near || !t.HasConnected()
	})
}

// askFirstTargetsForChecksums is like askFirstTargets, but also asks targets[:comparing] for their checksums.
func (c *readCall) askFirstTargetsForChecksums(count, comparing int) {
	expectsAgreement := c.coord.agreementsNeeded.Load() <= 0
	for range count {
		i := c.claimNextTarget()
		if i < 0 || i >= comparing {
			c.askTarget(i, nil)
			continue
		}
		op := replica.OpReadWithChecksum
		if i > 0 && expectsAgreement && !c.needsLatencySample(i) {
			op = replica.OpChecksumOrRead
		}
		c.refs.Add(1)
		c.send(i, op, c.requestFor(i), nil)
	}
}

// countAgreementsLocked compares the checksums that have arrived with the first target's, and updates agreementsNeeded.
func (c *readCall) countAgreementsLocked(elapsed time.Duration) {
	sums := c.equal.checksums
	if len(sums) == 0 || !c.answers[0].Done || c.answers[0].Err != nil {
		return
	}
	needed := &c.coord.agreementsNeeded
	for i := 1; i < len(sums); i++ {
		if !sums[i].Present || c.equal.counted>>i&1 == 1 {
			continue
		}
		c.equal.counted |= 1 << i
		if !sums[0].Matches(sums[i], elapsed) {
			needed.Store(agreementsAfterMismatch)
		} else if needed.Load() > 0 {
			needed.Add(-1)
		}
	}
}
