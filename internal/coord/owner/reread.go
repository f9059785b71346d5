package owner

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// reconcileOldWriteWithOwners handles a write whose timestamp is so old that tombstone GC may already have passed it. The value
// may since have been deleted and its tombstone purged, so storing it unchecked could resurrect it.
//
// reconcileOldWriteWithOwners therefore consults the other owners' current records. It succeeds if the local record then
// reflects every write in the incoming record.
func (o *Owner) reconcileOldWriteWithOwners(w *store.WriteBatch, deadline time.Time) error {
	o.Counts.Rereads.Add(1)
	v := o.cluster.View()
	late := w.Records[0]
	before := o.store.Horizons.ForPartition(v.Partition(late.Key))
	own, err := o.store.Read(late.Key)
	if err != nil {
		return err
	}
	// suffices reports whether enough other owners have been asked for their record of the key. One answer is
	// normally enough. If the incoming write is a read repair, keep asking until an owner has that write, because
	// the reader has just seen it at one of them.
	suffices := func(remote replica.Record) bool {
		known, err := replica.Join(own.Record, remote)
		return w.Source != replica.ReadRepair || err != nil || containsWritesUpTo(known, late.Record, before.Closed)
	}
	remote, ok := o.readFromOtherOwners(v, late.Key, suffices, deadline)
	if !ok {
		return errs.Behind
	}
	known, err := replica.Join(own.Record, remote)
	if err != nil || !containsWritesUpTo(known, late.Record, before.Closed) {
		return errs.Behind
	}
	toStore := remote
	if late.Causal {
		// The incoming record is old, so one of its siblings may since have been deleted and the tombstone purged.
		// Merge it with the owners' current records first, so that the sibling does not come back.
		toStore, err = replica.Join(known, late.Record)
		if err != nil {
			return errs.Damaged
		}
	} else if !remote.Found() || remote.Dot.Stamp <= before.Recorded {
		return nil
	}
	return o.store.ApplyWriteAndWait(&store.WriteBatch{
		Records: []replica.KeyRecord{{Key: late.Key, Record: toStore}}, Epoch: w.Epoch, Source: replica.Exchanged,
		Precondition: func(p int) bool { return o.store.Horizons.ForPartition(p).Recorded == before.Recorded },
	})
}

// readFromOtherOwners reads key from its other live owners, and merges their records until isEnough returns true or
// no owner is left. It asks the next owner after each answer, or after cluster.HedgeAfter without an answer. ok is
// true if an owner returned a valid answer, or if there was no owner to ask.
func (o *Owner) readFromOtherOwners(
	v *cluster.View, key []byte, isEnough func(replica.Record) bool, deadline time.Time,
) (rec replica.Record, ok bool) {
	others := slices.DeleteFunc(v.Targets(nil, v.Partition(key)), func(t cluster.Target) bool { return t.Local() || t.Down || t.Incoming })
	answers := make(chan cluster.Answer, len(others))
	for asked, answered := 0, 0; answered < len(others) && !o.life.Stopped(); {
		until := run.Forever // No timeout is needed, because the transport fails each request at the deadline.
		if asked < len(others) {
			to := others[asked].Node
			q := replica.Request{To: to.UID, Epoch: v.Number, Stamp: o.store.Clock.TimestampForMessage(), Key: key}
			deliver := func(a cluster.Answer) { answers <- a }
			if err := o.cluster.Send(to, replica.OpRead, q.AppendRead(nil), nil, deadline, deliver); err != nil {
				answers <- cluster.Answer{Err: err}
			}
			asked++
			until = time.Now().Add(cluster.HedgeAfter)
		}
		a, err := run.Wait(o.life.Context(), until, answers)
		if err != nil {
			continue
		}
		answered++
		joined, err := o.mergeWithReadReply(rec, a)
		if err != nil {
			continue
		}
		rec = joined
		ok = true
		if isEnough(rec) {
			break
		}
	}
	return rec, ok || len(others) == 0
}

// mergeWithReadReply merges rec with the record in another owner's read reply.
func (o *Owner) mergeWithReadReply(rec replica.Record, a cluster.Answer) (replica.Record, error) {
	p, err := cluster.DecodeAnswer(a, replica.DecodeReadReply)
	if err != nil {
		return rec, err
	}
	if p.Record.Digest {
		return rec, replica.ErrMalformed
	}
	if err := o.store.Clock.ObserveRecord(&p.Record); err != nil {
		return rec, err
	}
	return replica.Join(rec, p.Record)
}

// containsWritesUpTo reports whether ownersRecord contains or supersedes all of rec's siblings. Siblings newer than
// closedTimestamp are ignored.
func containsWritesUpTo(ownersRecord, rec replica.Record, closedTimestamp uint64) bool {
	have, err1 := ownersRecord.Set()
	set, err2 := rec.Set()
	return ownersRecord.Found() && err1 == nil && err2 == nil &&
		!slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Stamp <= closedTimestamp && !have.Contains(s.Dot) })
}
