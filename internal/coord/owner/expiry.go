package owner

import (
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// OpConfirmExpiry asks an owner to confirm that some records have expired permanently (rule: read-expiry). The
// request is encoded like replica.OpWriteMany, but each record carries only a paxos.FingerprintOfRecord in place of its
// dot, and its latest expiry time. Versions up to 0.6.0 have no handler for this operation.
//
// The answer for a key is:
//   - OK if the owner confirms the expiry.
//   - Behind if the owner holds a different record.
//   - Superseded if a Paxos ballot may still renew the value.
//
// In all three cases the owner has raised its expiry watermark to at least the record's expiry time.
const OpConfirmExpiry replica.Op = 29

func (o *Owner) serveConfirmExpiry(r cluster.Request) {
	q, err := replica.DecodeWriteMany(r.Body)
	if r.Admit(err, q.To, q.Epoch, q.Stamp) == nil || !o.admitRead(r) {
		return
	}
	p := o.ConfirmExpiry(&q, r.Deadline)
	o.replyWithRetry(r, nil, p.Append(nil))
}

// ConfirmExpiry answers an OpConfirmExpiry. It writes nothing, but may read the disk.
func (o *Owner) ConfirmExpiry(q *replica.ManyRequest, deadline time.Time) replica.ManyReply {
	answers := make([]replica.ManyAnswer, len(q.Records))
	for i := range q.Records {
		answers[i].Status = o.confirmRecordHasExpired(&q.Records[i], q.Epoch, deadline)
	}
	return replica.ManyReply{Reply: o.store.ReplyHeader(replica.OK), Answers: answers}
}

func (o *Owner) confirmRecordHasExpired(expired *replica.KeyRecord, epoch uint64, deadline time.Time) replica.Status {
	// First raise the expiry watermark, the time up to which values count as expired whatever the local clock says.
	// A Paxos ballot or new owner that arrives after the checks below then also treats the value as expired.
	raised := o.cluster.RaiseExpiryWatermark(expired.Deadline)
	if !raised {
		return replica.ClockSkew
	}
	place := o.store.Place()
	token := lsm.Token(expired.Key)
	status := place.Admit(epoch, place.Ring.Partition(token))
	if status != replica.OK {
		return status
	}
	sweepCount := o.store.Ballots.PromiseSweepCount()
	check := func(c store.LocalRecord) {
		switch {
		case paxos.FingerprintOfRecord(&c.Record) != expired.Dot:
			status = replica.Behind
		case o.store.Ballots.MayOpenBallotExtendTTL(sweepCount, token, expired.Key, &c.Record, c.Horizon.Stamp):
			status = replica.Superseded
		}
	}
	inMemory := o.store.VisitRecordIfInMemory(expired.Key, check)
	if inMemory {
		return status
	}
	if run.Now().After(deadline) {
		return replica.Overloaded
	}
	if err := o.store.VisitRecordWithDeadline(expired.Key, deadline, check); err != nil {
		return errs.ToStatus(err)
	}
	return status
}

// raiseExpiryWatermarkIfExpired makes r's expiry permanent if all its values have expired, and reports whether it
// succeeded. It raises the expiry watermark, the time up to which values count as expired whatever a node's clock
// says.
//
// A Paxos proposer that receives the watermark cannot extend r's TTL, so reads need not wait for that proposer.
func (o *Owner) raiseExpiryWatermarkIfExpired(r *replica.Record) (isExpiryPermanent bool) {
	deadline := siblings.ExpiryMillisOfRecord(r)
	if deadline == 0 || o.cluster.IsClockWrong() || deadline > o.cluster.AgreedNowForExpiry().UnixMilli() {
		return false
	}
	return o.cluster.RaiseExpiryWatermark(deadline)
}
