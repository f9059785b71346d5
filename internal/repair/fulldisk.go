package repair

import (
	"errors"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
)

// This file lets a node with a full disk fetch the deletes that it missed, to free space. Normal anti-entropy and
// hinted handoff stop at the first value that the full disk rejects, and never reach the deletes after it. The
// anti-entropy in this file skips rejected values instead. Those values are still missing afterwards, so the
// partitions do not count as repaired.

const (
	// minDeleteFetchInterval is how long a node with a full disk waits, at least, before it asks the same peer for
	// missed deletes again.
	minDeleteFetchInterval = 30 * time.Second
	// After fetching missed deletes, a node also waits deleteFetchPauseFactor times as long as the fetch took. The
	// fetch is costly, because the peer also sends newer values, which the full disk then rejects.
	deleteFetchPauseFactor = 4
)

// A missedDeletesFetchProgress tracks the progress of a node with a full disk in fetching missed deletes from one peer.
type missedDeletesFetchProgress struct {
	antiEntropyPass
	took time.Duration // time spent on the fetch so far
}

// fetchDeletesIfDiskFull fetches missed deletes from a peer if this node's disk is full. It stops after about
// catchUpInterval.
func (r *Repair) fetchDeletesIfDiskFull(v *cluster.View, peer *peerRepairState) {
	x := &peer.deletes
	if !r.store.Engine().Refuses() {
		*x = missedDeletesFetchProgress{}
		return
	}
	began := time.Now()
	if began.Before(x.notBefore) {
		return
	}
	if x.isDone() {
		shared := v.PartitionsSharedWith(peer.uid).Without(r.store.Damage.IncompletePartitions())
		unequal, _ := r.findMismatchedPartitions(v, peer.uid, shared, r.newestTimestampToCompare()-r.store.Checksums.TimeBucketWidth(), peer.harmlessDifferences)
		*x = missedDeletesFetchProgress{antiEntropyPass: antiEntropyPass{remaining: ExchangeChunk{Purpose: fetchDeletes, Partitions: unequal, AboveHorizon: true}}}
	}
	for x.canContinueNow() && time.Since(began) < catchUpInterval {
		r.exchangeNextChunk(&x.antiEntropyPass, peer.uid)
	}
	x.took += time.Since(began)
	if x.isDone() {
		x.notBefore = time.Now().Add(minDeleteFetchInterval + deleteFetchPauseFactor*x.took)
	}
}

// tokensWithLocalRecords returns the tokens for which this node has a record. A delete for any other token would
// free no space. If time runs out, it lowers x.Hi so that the exchange covers only the tokens checked so far.
func (x *outgoingExchange) tokensWithLocalRecords(tokens []uint64) (present []uint64, err error) {
	timer := throttlePauseTimer{resumedAt: time.Now()}
	until := x.deadlineForOneMessage()
	for i, token := range tokens {
		if i > 0 && !time.Now().Before(until) {
			x.Hi = tokens[i-1]
			break
		}
		own, err := x.readRecordsAtToken(token)
		if err == nil && (i+1)%lookupsPerPause == 0 {
			err = x.yieldToClients(x.ctx, &timer)
		}
		if err != nil {
			return nil, err
		}
		if len(own) > 0 {
			present = append(present, token)
		}
	}
	return present, nil
}

// ignoreNoSpace returns nil if err is errs.NoSpace, and err otherwise.
func ignoreNoSpace(err error) error {
	if errors.Is(err, errs.NoSpace) {
		return nil
	}
	return err
}
