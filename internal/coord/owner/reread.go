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

// reread deals with a record that holds something at or below this node's closed timestamp, which
// may have been deleted and purged since. What another owner holds now decides. It succeeds
// if this node then holds all that the record does.
func (o *Owner) reread(w *store.Write, deadline time.Time) error {
	o.Counts.Rereads.Add(1)
	v := o.cluster.View()
	late := w.Records[0]
	before := o.store.Horizons.At(v.Partition(late.Key))
	own, err := o.store.Read(late.Key)
	if err != nil {
		return err
	}
	// A reader has just seen its write-back at some owner. The first one to answer may lack it, as this node does.
	suffices := func(remote replica.Record) bool {
		known, err := replica.Join(own.Record, remote)
		return w.Source != replica.WrittenBack || err != nil || confirmsClosedWrites(known, late.Record, before.Promised)
	}
	remote, ok := o.readFromOtherOwners(v, late.Key, suffices, deadline)
	if !ok {
		return errs.Behind
	}
	known, err := replica.Join(own.Record, remote)
	if err != nil || !confirmsClosedWrites(known, late.Record, before.Promised) {
		return errs.Behind
	}
	toStore := remote
	if late.Causal {
		// What supersedes an old sibling may be purged here, so the record is not stored alone.
		toStore, err = replica.Join(known, late.Record)
		if err != nil {
			return errs.Damaged
		}
	} else if !remote.Found() || remote.Dot.Stamp <= before.Recorded {
		return nil
	}
	return o.store.TakeAndWait(&store.Write{
		Records: []replica.KeyRecord{{Key: late.Key, Record: toStore}}, Epoch: w.Epoch, Source: replica.Exchanged,
		Valid: func(p int) bool { return o.store.Horizons.At(p).Recorded == before.Recorded },
	})
}

// readFromOtherOwners joins the answers of the key's other live owners until that suffices, or none is left. It asks the next one
// after each answer, and after HedgeAfter without one. It is ok if an owner has answered well, or if there is none to ask.
func (o *Owner) readFromOtherOwners(v *cluster.View, key []byte, suffices func(replica.Record) bool, deadline time.Time) (rec replica.Record, ok bool) {
	others := slices.DeleteFunc(v.Targets(nil, v.Partition(key)), func(t cluster.Target) bool { return t.Local() || t.Down || t.Incoming })
	answers := make(chan cluster.Answer, len(others))
	for asked, answered := 0, 0; answered < len(others) && !o.life.Stopped(); {
		until := run.Forever // the transport ends each call at the deadline
		if asked < len(others) {
			to := others[asked].Node
			q := replica.Request{To: to.UID, Epoch: v.Number, Stamp: o.store.Clock.Now(), Key: key}
			if err := o.cluster.Send(to, replica.OpRead, q.AppendRead(nil), nil, deadline, func(a cluster.Answer) { answers <- a }); err != nil {
				answers <- cluster.Answer{Err: err}
			}
			asked = asked + 1
			until = run.Now().Add(cluster.HedgeAfter)
		}
		a, err := run.Wait(o.life.Context(), until, answers)
		if err != nil {
			continue
		}
		answered++
		joined, err := o.mergeAnswer(rec, a)
		if err != nil {
			continue
		}
		rec = joined
		ok = true
		if suffices(rec) {
			break
		}
	}
	return rec, ok || len(others) == 0
}

// mergeAnswer joins rec with the record in another owner's answer to a read.
func (o *Owner) mergeAnswer(rec replica.Record, a cluster.Answer) (replica.Record, error) {
	p, err := cluster.Decode(a, replica.DecodeReadReply)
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

// confirmsClosedWrites reports whether known accounts for all that rec holds at or below a closed timestamp:
// each such value is alive in known, or superseded by it.
func confirmsClosedWrites(known, rec replica.Record, closed uint64) bool {
	have, err1 := known.Set()
	set, err2 := rec.Set()
	return known.Found() && err1 == nil && err2 == nil &&
		!slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Stamp <= closed && !have.Contains(s.Dot) })
}
