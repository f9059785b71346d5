package repair

import (
	"errors"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
)

// A node with a full disk rejects values, so exchanges and hint deliveries stop at the first value that it lacks.
// The deletes that would free space may come after that value. So the node fetches deletes in a separate pass that
// continues after rejections. This pass does not prove the replicas equal, and finishes no repair request.

const (
	// minDeletePassInterval is the minimum time between two delete passes with one peer.
	minDeletePassInterval = 30 * time.Second
	// deletePassPauseFactor times the duration of a delete pass is added to the delay before the next pass. Passes
	// are costly, because the peer also sends newer values, which the full disk then rejects.
	deletePassPauseFactor = 4
)

// A deletePass is an exchangePass that fetches only deletes.
type deletePass struct {
	exchangePass
	took time.Duration // time spent on the pass so far
}

// exchangeDeletes fetches missed deletes from a peer if this node's disk is full. It stops after about
// catchUpInterval.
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
		shared := v.Shared(peer.uid).Without(r.store.Damage.IncompletePartitions())
		unequal, _ := r.findUnequalPartitions(v, peer.uid, shared, r.currentCutoff()-r.store.Sums.BucketWidth(), peer.harmlessOffsets)
		*x = deletePass{exchangePass: exchangePass{remaining: Chunk{Purpose: fetchDeletes, Partitions: unequal, AboveHorizon: true}}}
	}
	for x.isReady() && run.Since(began) < catchUpInterval {
		r.exchangeNextChunk(&x.exchangePass, peer.uid)
	}
	x.took += run.Since(began)
	if x.isDone() {
		x.notBefore = run.Now().Add(minDeletePassInterval + deletePassPauseFactor*x.took)
	}
}

// filterStoredTokens returns the tokens at which this node has a record, because only there can a delete free
// space. If time runs out, it lowers x.Hi to the last token that it checked.
func (x *outgoingExchange) filterStoredTokens(tokens []uint64) (held []uint64, err error) {
	since := run.Now()
	until := x.workDeadline()
	for i, token := range tokens {
		if i > 0 && !run.Now().Before(until) {
			x.Hi = tokens[i-1]
			break
		}
		own, err := x.readRecordsAtToken(token)
		if err == nil && (i+1)%lookupsPerPause == 0 {
			err = x.yieldToClients(x.ctx, &since)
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

// ignoreNoSpace returns nil if err is errs.NoSpace, and err otherwise.
func ignoreNoSpace(err error) error {
	if errors.Is(err, errs.NoSpace) {
		return nil
	}
	return err
}
