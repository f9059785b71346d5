package repair

import (
	"errors"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
)

// A node whose volume is full refuses values, so its exchanges, and the hints for it, end at the first
// one that it lacks. The deletes that would make room may lie behind that value. So it fetches them in a
// pass of its own, which goes on past refusals. Such a pass proves nothing, and settles no need.

const (
	// minDeletePassInterval is the least time between two of these passes with one partner.
	minDeletePassInterval = 30 * time.Second
	// deletePassPauseFactor is how many times its own duration the next pass waits beyond that. Each one is sent
	// the overwrites that the node has missed, in vain.
	deletePassPauseFactor = 4
)

// A deletePass is a pass that fetches deletes.
type deletePass struct {
	exchangePass
	took time.Duration // so far
}

// exchangeDeletes fetches deletes from a partner for about one turn, if this node refuses values.
func (r *Repair) exchangeDeletes(v *cluster.View, peer *peerState) {
	x := &peer.deletes
	if !r.store.Engine().Refuses() {
		*x = deletePass{}
		return
	}
	began := run.Now()
	if began.Before(x.notBefore) {
		return
	}
	if x.isDone() {
		shared := v.Shared(peer.uid).Without(r.store.Damage.Incomplete())
		unequal, _ := r.findUnequalPartitions(v, peer.uid, shared, r.currentCutoff()-r.store.Sums.Width(), peer.harmless)
		*x = deletePass{exchangePass: exchangePass{remaining: Piece{Purpose: fetchDeletes, Partitions: unequal, AboveHorizon: true}}}
	}
	for x.isReady() && run.Since(began) < catchUpInterval {
		r.exchangeNextChunk(&x.exchangePass, peer.uid)
	}
	x.took += run.Since(began)
	if x.isDone() {
		x.notBefore = run.Now().Add(minDeletePassInterval + deletePassPauseFactor*x.took)
	}
}

// filterStoredTokens keeps the tokens at which this node has a record, since only there a delete makes room. If
// its time runs out, it lowers x.Hi to the last token that it has looked at.
func (x *exchange) filterStoredTokens(tokens []uint64) (held []uint64, err error) {
	since := run.Now()
	until := x.workDeadline()
	for i, token := range tokens {
		if i > 0 && !run.Now().Before(until) {
			x.Hi = tokens[i-1]
			break
		}
		own, err := x.readToken(token)
		if err == nil && (i+1)%lookupsPerPause == 0 {
			err = x.yield(x.ctx, &since)
		}
		if err != nil {
			return nil, err
		}
		if len(own) > 0 {
			held = append(held, token)
		}
	}
	return held, nil
}

// ignoreNoSpace returns err, unless that only says that a volume is full.
func ignoreNoSpace(err error) error {
	if errors.Is(err, errs.NoSpace) {
		return nil
	}
	return err
}
