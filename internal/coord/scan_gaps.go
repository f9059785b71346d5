package coord

import (
	"errors"
	"maps"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
)

// ScanGaps records the partitions that a scan cannot read because their owners are down or not ready. It includes
// those that the scan has not reached yet, as far as they are known. The zero value is ready for use by one scan.
type ScanGaps struct {
	missing    map[int]bool // nil before the scan's first page
	partitions int
}

// Coverage returns the share of all partitions that are not missing, from 0 to 1.
func (g *ScanGaps) Coverage() float64 {
	if len(g.missing) == 0 {
		return 1
	}
	return 1 - float64(len(g.missing))/float64(g.partitions)
}

// skipGap moves the scan past partition p if too few of its owners are serving, and reports whether it did.
func (s *Scan) skipGap(v *cluster.View, p int, failed map[uint64]error) bool {
	// Any other failure may concern only one request, and must not be mistaken for an outage.
	notReady := maps.Clone(failed)
	maps.DeleteFunc(notReady, func(_ uint64, err error) bool { return !errors.Is(err, errs.NotReady) })
	isMissing := func(p int) bool {
		_, _, err := s.chooseOwners(v, p, notReady, &QuorumFailure{Op: OpScan, Level: s.level})
		return err != nil
	}

	g := s.gaps
	isFirstPage := g.missing == nil
	if isFirstPage {
		g.missing = map[int]bool{}
	}
	skips := isMissing(p)
	if isFirstPage || (skips && !g.missing[p]) {
		g.partitions = v.Ring.Partitions()
		for other := range g.partitions {
			if isMissing(other) {
				g.missing[other] = true
			}
		}
	}
	if skips {
		// An owner may have returned since the first check.
		g.missing[p] = true
		_, hi := v.Tokens(p)
		s.advancePast(hi, nil)
	}
	return skips
}
