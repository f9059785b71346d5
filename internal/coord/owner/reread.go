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
	v, late := o.cluster.View(), w.Records[0]
	before := o.store.Horizons.At(v.Partition(late.Key))
	// A reader has just seen its write-back at some owner. The first one to answer may lack it, as this node does.
	decides := func(there replica.Record) bool {
		return w.Source != replica.WrittenBack || vouched(there, late.Record, before.Promised)
	}
	there, ok := o.readElsewhere(v, late.Key, decides, deadline)
	if !ok {
		return errs.Behind
	}
	own, err := o.store.Read(late.Key)
	if err != nil {
		return err
	}
	known, err := replica.Join(own.Record, there)
	if err != nil || !vouched(known, late.Record, before.Promised) {
		return errs.Behind
	}
	take := there
	if late.Causal {
		// What supersedes an old sibling may be purged here, so the record is not stored alone.
		take, err = replica.Join(known, late.Record)
		if err != nil {
			return errs.Damaged
		}
	} else if !there.Found() || there.Dot.Stamp <= before.Recorded {
		return nil
	}
	return o.store.TakeAndWait(&store.Write{
		Records: []replica.KeyRecord{{Key: late.Key, Record: take}}, Epoch: w.Epoch, Source: replica.Exchanged,
		Valid: func(p int) bool { return o.store.Horizons.At(p).Recorded == before.Recorded },
	})
}

// readElsewhere gives the first answer of the key's other live owners that decides, or else their last good one. It gives no record
// if there are no such owners. It asks the next one when one has not decided within SpareAfter.
func (o *Owner) readElsewhere(v *cluster.View, key []byte, decides func(replica.Record) bool, deadline time.Time) (rec replica.Record, ok bool) {
	others := slices.DeleteFunc(v.Targets(nil, v.Partition(key)), func(t cluster.Target) bool { return t.Local() || t.Down || t.Incoming })
	answers := make(chan cluster.Answer, len(others))
	for asked, failed := 0, 0; failed < len(others) && !o.life.Stopped(); {
		until := run.Forever // the transport ends each call at the deadline
		if asked < len(others) {
			to := others[asked].Node
			q := replica.Request{To: to.UID, Epoch: v.Number, Stamp: o.store.Clock.Now(), Key: key}
			if err := o.cluster.Send(to, replica.OpRead, q.AppendRead(nil), nil, deadline, func(a cluster.Answer) { answers <- a }); err != nil {
				answers <- cluster.Answer{Err: err}
			}
			asked, until = asked+1, run.Now().Add(cluster.SpareAfter)
		}
		if a, err := run.Wait(o.life.Context(), until, answers); err == nil {
			if p, err := cluster.Decode(a, replica.DecodeReadReply); err == nil && !p.Record.Digest && o.store.Clock.ObserveRecord(&p.Record) == nil {
				rec, ok = p.Record, true
			}
			if ok && decides(rec) {
				return rec, true
			}
			failed++
		}
	}
	return rec, ok || len(others) == 0
}

// vouched reports whether known accounts for all that rec holds at or below a closed timestamp:
// each such value is alive in known, or superseded by it.
func vouched(known, rec replica.Record, closed uint64) bool {
	have, err1 := known.Set()
	set, err2 := rec.Set()
	return known.Found() && err1 == nil && err2 == nil &&
		!slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Stamp <= closed && !have.Contains(s.Dot) })
}
