package coord

import (
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/store"
)

// checksumToOffer returns the checksum that stands for this node's copies of the batch's keys, or nil if the batch's owner
// must read. It also returns nil if the first key is in memory, because reading such keys costs no more than comparing
// checksums.
func (g *multiKeyRead) checksumToOffer(s *ownerBatch, now time.Time) *store.RangeChecksum {
	m := s.memory
	self := &g.view.Nodes[g.view.Self]
	if len(m.Records) == 0 || s.to.NeedsLatencySample(self, now) {
		return nil
	}
	if g.coord.store.VisitRecordIfInMemory(m.Records[0].Key, func(store.LocalRecord) {}) {
		return nil
	}
	m.Checksum.CoverOnly(m.Records)
	// This node reads all keys of the call in turn.
	readTime := max(time.Duration(len(g.reads))*self.Health.ReadLatency(), s.to.RoundTrip())
	if !g.coord.store.Checksums.TakeIfQuiet(&m.Checksum, g.coord.store.Clock.TimestampForMessageFromCachedTime(now), readTime) {
		return nil
	}
	return &m.Checksum
}

// recordEqualOwners counts this node's copy of a key as the answer of each owner that has the same checksum
// (rule: equal-reads).
func (g *multiKeyRead) recordEqualOwners() {
	for _, s := range g.answered {
		if s.failed.err != errs.Equal {
			continue
		}
		for n, at := range s.slots {
			if k := &g.reads[at.key]; k.own && g.coord.store.Checksums.IsCurrent(s.checksum, n) {
				k.answered |= 1 << at.target
			}
		}
	}
}

// askEqualOwnersAgain returns batches for the undecided keys of the owners that have answered "equal". That answer is of no
// use while this node's own disk is silent.
func (g *multiKeyRead) askEqualOwnersAgain() (batches ownerBatches) {
	for _, s := range g.answered {
		if s.failed.err != errs.Equal {
			continue
		}
		s.failed.err = errs.NoAnswer
		for _, at := range s.slots {
			if k := &g.reads[at.key]; k.needsMoreAnswers() && !k.own {
				g.queueKey(at, &batches, 0)
			}
		}
	}
	return batches
}
