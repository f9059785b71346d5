package owner

import (
	"math"
	"time"

	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// ContestedKeys marks the keys of a scan page whose record is a proposal that may lose to another ballot. The version
// of such a record can cover values that it does not show, so a scan must read the key again.
//
// Each key maps to one of 63 bits. Unless they are all clear, they replace the actor of the page's horizon, which is
// otherwise 0 or math.MaxUint64.
type ContestedKeys uint64

func contestedKeyBit(key []byte) ContestedKeys { return 1 << (lsm.Token(key) % 63) }

// ContestedKeysOf returns the marks of a page.
func ContestedKeysOf(p *replica.ScanReply) ContestedKeys {
	if p.Dot.Actor == math.MaxUint64 {
		return 0
	}
	return ContestedKeys(p.Dot.Actor)
}

// MayInclude reports whether the key, whose record is r, may be one of the marked keys.
func (k ContestedKeys) MayInclude(key []byte, r *replica.Record) bool {
	return k != 0 && k&contestedKeyBit(key) != 0 && paxos.HasValueProposedByPaxos(r)
}

// ScanPageForCaller is like ScanPage, but also marks the page's ContestedKeys.
func (o *Owner) ScanPageForCaller(m *Arena, q *replica.ScanRequest, opts PageOptions, deadline time.Time) (replica.ScanReply, error) {
	sweepCount := o.store.Ballots.PromiseSweepCount()
	p, err := o.ScanPage(m, q, opts, deadline)
	var contested ContestedKeys
	for i := range p.Records {
		r := &p.Records[i]
		mayBeProposal := (r.Causal || r.Dot.Strong()) && r.Dot.Stamp > p.Dot.Stamp
		if mayBeProposal && o.isContestedProposal(r, sweepCount, p.Dot.Stamp) {
			contested |= contestedKeyBit(r.Key)
		}
	}
	if contested != 0 {
		p.Dot.Actor = uint64(contested)
	}
	return p, err
}

// isContestedProposal reports whether the scanned record r holds a Paxos proposal that another ballot may undo.
func (o *Owner) isContestedProposal(r *replica.KeyRecord, sweepCount, horizon uint64) bool {
	doubts := o.store.Ballots.AssessReadUncertainty(sweepCount, lsm.Token(r.Key), r.Key, &r.Record, horizon, time.Now)
	contested := doubts.Contested || doubts.Missed
	if !contested && doubts.PromiseDropped {
		// Promises are swept on healthy nodes too. One that mattered has left a newer record or a range promise.
		contested = true
		o.store.VisitRecordIfInMemory(r.Key, func(c store.LocalRecord) {
			contested = c.Dot != r.Dot || c.MayBeChangedByPaxos()
		})
	}
	return contested && paxos.HasValueProposedByPaxos(&r.Record)
}
