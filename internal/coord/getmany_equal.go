package coord

import (
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
)

// checksumOfKeys returns the checksum that stands for this node's copies of the keys in m, or nil if there is none now. It
// also returns nil if the first key is in memory, because reading such keys costs no more than comparing checksums.
func (c *Coordinator) checksumOfKeys(m *owner.Arena, roundTrip time.Duration) *store.RangeChecksum {
	if len(m.Records) == 0 || c.store.VisitRecordIfInMemory(m.Records[0].Key, func(store.LocalRecord) {}) {
		return nil
	}
	m.Checksum.CoverOnly(m.Records)
	if !c.store.Sums.TakeIfQuiet(&m.Checksum, roundTrip) {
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
			if k := &g.reads[at.key]; k.own && g.coord.store.Sums.IsCurrent(s.checksum, n) {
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
