package coord

import (
	"context"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/replica"
)

// With more nodes than replicas the owners change every few partitions, so most stretches fill only a small
// part of a page. A page therefore goes on with the stretches behind its first one, and asks for many at
// once. Tokens are hashes, so what it has read predicts how many will fit.

const (
	// aheadGrowth is how many times as many tokens as it has read a page asks for at once.
	aheadGrowth = 32
	// aheadFill is the share of a page that it aims at. The rest allows for a wrong prediction.
	aheadFill = 0.75
	// aheadBytes bounds the answers that it holds at once. Further ones are dropped.
	aheadBytes = pageCopies * owner.PageBytes
	// An owner does not tell how many keys it has passed over for a prefix. So that the work of a page stays
	// bounded, a stretch with any key counts as this share of a page at least.
	prefixedShare = 1.0 / 64
)

// readAhead adds further stretches to the records of a page, whose first stretch had the tokens from first
// up to s.lo and filled a share of it. It stops at the first trouble, which the next page then deals with.
func (s *Scan) readAhead(ctx context.Context, records []replica.KeyRecord, first uint64, filled float64, began, deadline time.Time) []replica.KeyRecord {
	// The first stretch has shown how long owners take. The page has to arrive well before its deadline.
	wait, end := max(s.wait, pageWaitFactor*run.Since(began)), began.Add(deadline.Sub(began)/2)
	for s.lo <= s.end && filled < aheadFill && run.Now().Before(end) {
		v, reach := s.cluster.View(), float64(s.lo-first)*min(aheadGrowth, (aheadFill-filled)/filled)
		wave := s.planAhead(v, v.Ring.Partition(first)+s.span, reach)
		if len(wave) == 0 {
			break
		}
		budget := new(atomic.Int64)
		budget.Store(aheadBytes)
		defer budget.Store(0) // local reads that have not begun are given up
		s.ask(v, wave, budget, deadline)
		until := run.Earlier(end, run.Now().Add(wait))
		for _, st := range wave {
			pages, _ := st.await(ctx, until)
			if len(pages) < len(st.owners) || filled >= 1 || !run.Now().Before(end) {
				return records
			}
			filled += s.shareOf(pages)
			got, last, err := s.merge(ctx, pages)
			if err != nil {
				return records
			}
			records = append(records, got...)
			s.advance(st.hi, last)
			if last != nil {
				return records
			}
		}
	}
	return records
}

// planAhead gives the stretches that lie wholly within reach tokens of s.lo, and before the partition end.
func (s *Scan) planAhead(v *cluster.View, end int, reach float64) (wave []*stretch) {
	for lo := s.lo; lo <= s.end && v.Ring.Partition(lo) < end; {
		f := Failure{Op: OpScan, Level: s.level}
		chosen, _, err := s.choose(v, v.Ring.Partition(lo), nil, &f)
		if err != nil {
			break
		}
		st := s.stretchAt(v, lo, end, chosen, nil)
		if float64(st.hi-s.lo) > reach {
			break
		}
		wave, lo = append(wave, st), st.hi+1
	}
	return wave
}

// shareOf is the share of a page that the owners' answers for one stretch fill.
func (s *Scan) shareOf(pages []page) (share float64) {
	for _, p := range pages {
		share = max(share, float64(p.bytes())/owner.PageBytes, float64(len(p.Records))/owner.PageRecords)
		if s.prefix != "" && len(p.Last) > 0 {
			share = max(share, prefixedShare)
		}
	}
	return share
}
